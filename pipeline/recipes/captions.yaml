# Works like `web`, and then adds captions by speech-to-text, which needs `vpctl captions on`.
summary: Web video with captions
outputs:
  - {name: video.mp4, kind: transcode, height: 1080}
  - {name: poster.jpg, kind: poster, height: 720}
  - {name: contact-sheet.jpg, kind: contact_sheet}
  - {name: captions.vtt, kind: captions}
