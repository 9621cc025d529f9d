# One picture with sixteen frames of the video.
summary: Contact sheet (JPEG)
outputs:
  - {name: contact-sheet.jpg, kind: contact_sheet, columns: 4, rows: 4, tile_width: 160}
