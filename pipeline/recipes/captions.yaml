# As `web`, and then captions of what is said. They need `vpctl captions on`.
summary: Web video with captions
outputs:
  - {name: video.mp4, kind: transcode, height: 1080}
  - {name: poster.jpg, kind: poster, height: 720}
  - {name: contact-sheet.jpg, kind: contact_sheet}
  - {name: captions.vtt, kind: captions}
