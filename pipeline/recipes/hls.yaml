# Packages an HLS ladder for adaptive streaming, with those renditions from 1080p to 360p that a
# viewer gains from.
summary: Streaming (HLS)
outputs:
  - {name: hls.m3u8, kind: hls}
  - {name: poster.jpg, kind: poster, height: 720}
  - {name: contact-sheet.jpg, kind: contact_sheet}
