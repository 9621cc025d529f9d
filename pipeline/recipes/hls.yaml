# Packages an HLS ladder for adaptive streaming, with up to four renditions from 1080p to 360p.
summary: Streaming (HLS)
outputs:
  - {name: hls.m3u8, kind: hls, heights: [1080, 720, 480, 360]}
  - {name: poster.jpg, kind: poster, height: 720}
  - {name: contact-sheet.jpg, kind: contact_sheet}
