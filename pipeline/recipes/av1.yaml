# Works like `web`, but with AV1, which is smaller at the same quality. Encoding takes longer, and
# old devices cannot play it.
summary: Compact video (MP4, AV1)
outputs:
  - {name: av1.mp4, kind: transcode, height: 1080, video: {codec: av1}}
  - {name: poster.jpg, kind: poster, height: 720}
  - {name: contact-sheet.jpg, kind: contact_sheet}
