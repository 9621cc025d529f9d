# Makes what a web site needs: an MP4 of up to 1080p, a poster and a contact sheet.
summary: Web video (MP4, 1080p)
outputs:
  - {name: video.mp4, kind: transcode, height: 1080}
  - {name: poster.jpg, kind: poster, height: 720}
  - {name: contact-sheet.jpg, kind: contact_sheet}
