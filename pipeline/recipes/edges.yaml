# Only the outlines of what the video shows.
summary: Outlines only (MP4)
outputs:
  - {name: edges.mp4, kind: transcode, effect: edges}
