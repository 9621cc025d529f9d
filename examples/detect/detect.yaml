summary: Streaming, with detected objects
outputs:
  - {name: hls.m3u8, kind: hls, heights: [360]}
  - {name: objects.jsonl, kind: rows, function: detect}
