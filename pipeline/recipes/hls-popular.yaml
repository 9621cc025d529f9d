# Works like `hls`, but spends two to three times the CPU time on better compression. That pays
# for videos that are watched often.
summary: Streaming (HLS, smaller)
outputs:
  - name: hls.m3u8
    kind: hls
    video: {preset: medium, crf: 26}
  - {name: poster.jpg, kind: poster, height: 720}
  - {name: contact-sheet.jpg, kind: contact_sheet}
