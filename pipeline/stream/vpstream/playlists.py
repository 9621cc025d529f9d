"""Text files beside the media: the master playlist of HLS and the cues of thumbnails."""

import os
import re

from . import convert


def write(picture, outputs, folder, length_s):
    """Writes the text files into `folder`, which already has the media files."""
    for output in outputs:
        if output["kind"] == "hls" and picture:
            _write(folder, output["name"], _master(picture, output, folder))
        if output["kind"] == "thumbnails" and picture:
            _write(
                folder,
                output["name"],
                _cues(output, convert.stills(picture, output, length_s), length_s),
            )


def _write(folder, name, text):
    with open(os.path.join(folder, name), "w", encoding="utf-8") as out:
        out.write(text)


def _master(picture, output, folder):
    """Measures the bandwidths: the encoder keeps the quality constant, not the bit rate."""
    sound = convert.playlist(output, "sound")
    heard = (
        _rates(os.path.join(folder, sound)) if os.path.exists(os.path.join(folder, sound)) else None
    )
    lines = ["#EXTM3U", "#EXT-X-VERSION:7", "#EXT-X-INDEPENDENT-SEGMENTS"]
    if heard:
        lines.append(
            '#EXT-X-MEDIA:TYPE=AUDIO,GROUP-ID="sound",NAME="sound",'
            f'DEFAULT=YES,AUTOSELECT=YES,URI="{sound}"'
        )
    for size in convert.sizes(picture, output):
        name = convert.playlist(output, f"{min(size)}p")
        peak, average, codec = _rates(os.path.join(folder, name))
        codecs = codec + (",mp4a.40.2" if heard else "")
        rates = (
            f"BANDWIDTH={peak + (heard[0] if heard else 0)},"
            f"AVERAGE-BANDWIDTH={average + (heard[1] if heard else 0)}"
        )
        facts = (
            f"{rates},RESOLUTION={size[0]}x{size[1]},"
            f'FRAME-RATE={float(picture.rate):.3f},CODECS="{codecs}"'
        )
        lines += [f"#EXT-X-STREAM-INF:{facts}" + (',AUDIO="sound"' if heard else ""), name]
    return "\n".join(lines) + "\n"


def _rates(path):
    """(peak, average, codec) of a media playlist, in bits per second."""
    with open(path, encoding="utf-8") as file:
        text = file.read()
    seconds = [float(value) for value in re.findall(r"#EXTINF:([\d.]+)", text)]
    sizes = [int(value) for value in re.findall(r"#EXT-X-BYTERANGE:(\d+)@", text)]
    media = re.search(r'#EXT-X-MAP:URI="([^"]+)"', text)[1]
    # An exploited ffmpeg could name any path.
    with open(os.path.join(os.path.dirname(path), os.path.basename(media)), "rb") as file:
        head = file.read(4096)
    at = head.find(b"avcC")
    codec = "avc1." + head[at + 5 : at + 8].hex() if at > 0 else "mp4a.40.2"
    return (
        round(max(8 * size / time for size, time in zip(sizes, seconds, strict=True))),
        round(8 * sum(sizes) / sum(seconds)),
        codec,
    )


def _cues(output, wanted, length_s):
    """WebVTT that names a part of a sheet for each time span of the video."""

    def clock(seconds):
        return f"{int(seconds // 3600):02}:{int(seconds // 60) % 60:02}:{seconds % 60:06.3f}"

    lines, (width, height) = ["WEBVTT", ""], wanted.size
    for index in range(wanted.count):
        sheet, place = divmod(index, wanted.columns * wanted.rows)
        row, column = divmod(place, wanted.columns)
        name = convert.sheet_name(output, wanted).replace("%d", str(sheet + 1))
        end = min(length_s, (index + 1) * wanted.step)
        lines += [
            f"{clock(index * wanted.step)} --> {clock(end)}",
            f"{name}#xywh={column * width},{row * height},{width},{height}",
            "",
        ]
    return "\n".join(lines)
