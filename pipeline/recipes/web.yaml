# For a web site, MP4 up to 1080p with a poster and a contact sheet.
summary: Web video (MP4, 1080p)
outputs:
  - {name: video.mp4, kind: transcode, height: 1080}
  - {name: poster.jpg, kind: poster, height: 720}
  - {name: contact-sheet.jpg, kind: contact_sheet}
