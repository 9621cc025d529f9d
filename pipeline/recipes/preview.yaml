# Cuts a silent excerpt of six seconds, at up to 360p.
summary: Short preview (MP4)
outputs:
  - {name: preview.mp4, kind: transcode, height: 360, seconds: 6, start_percent: 10}
