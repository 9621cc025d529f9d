# Tiles sixteen frames of the video into one image.
summary: Contact sheet (JPEG)
outputs:
  - {name: contact-sheet.jpg, kind: contact_sheet, columns: 4, rows: 4, tile_width: 160}
