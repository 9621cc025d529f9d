# Transcodes the video to a small MP4 of up to 360p.
summary: Small video (MP4, 360p)
outputs:
  - {name: 360p.mp4, kind: transcode, height: 360, audio: {bitrate_kbps: 96}}
