# Removes the colour, and keeps the resolution.
summary: Black and white (MP4)
outputs:
  - {name: grayscale.mp4, kind: transcode, effect: grayscale}
