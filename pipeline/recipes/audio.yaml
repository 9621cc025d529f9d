# Only the sound, as M4A.
summary: Sound only (M4A)
outputs:
  - {name: audio.m4a, kind: audio, audio: {bitrate_kbps: 160}}
