# The video at its own size without colours.
summary: Black and white (MP4)
outputs:
  - {name: grayscale.mp4, kind: transcode, effect: grayscale}
