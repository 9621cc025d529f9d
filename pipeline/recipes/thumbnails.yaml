# Makes sprite sheets for a player's seek bar, and a WebVTT file that indexes them.
summary: Thumbnails (WebVTT)
outputs:
  - {name: thumbnails.vtt, kind: thumbnails, every_s: 5, tile_width: 160}
