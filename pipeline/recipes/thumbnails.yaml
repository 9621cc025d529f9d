# Small pictures for a player's timeline, with WebVTT.
summary: Thumbnails (WebVTT)
outputs:
  - {name: thumbnails.vtt, kind: thumbnails, every_s: 5, tile_width: 160}
