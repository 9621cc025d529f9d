# Transcodes only the audio, to AAC in an M4A file.
summary: Audio only (M4A)
outputs:
  - {name: audio.m4a, kind: audio, audio: {bitrate_kbps: 160}}
