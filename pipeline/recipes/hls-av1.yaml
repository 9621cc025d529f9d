# Works like `hls`, with each rendition also in AV1. A player picks the codec that it can decode.
summary: Streaming (HLS, with AV1)
outputs:
  - name: hls.m3u8
    kind: hls
    video: [{codec: h264}, {codec: av1}]
  - {name: poster.jpg, kind: poster, height: 720}
  - {name: contact-sheet.jpg, kind: contact_sheet}
