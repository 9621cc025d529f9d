# Applies edge detection, so that only outlines remain.
summary: Outlines only (MP4)
outputs:
  - {name: edges.mp4, kind: transcode, effect: edges}
