# Only the audio, as M4A.
summary: Audio only (M4A)
outputs:
  - {name: audio.m4a, kind: audio, audio: {bitrate_kbps: 160}}
