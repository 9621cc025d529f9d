"""Reads with ffprobe what a viewer sees and hears of a video file."""

import json
from dataclasses import dataclass, field, replace
from fractions import Fraction

from . import ffmpeg
from .errors import BadVideo

# Text subtitles: an MP4 can hold them. Bitmap subtitles (Blu-ray, DVD, DVB) are left out.
TEXT_SUBTITLES = {
    "ass",
    "ssa",
    "subrip",
    "srt",
    "webvtt",
    "mov_text",
    "text",
    "microdvd",
    "subviewer",
    "ttml",
}
# With these codecs, the header may lack the field order. Then ffmpeg checks each frame.
MAYBE_INTERLACED = {
    "mpeg2video",
    "mpeg4",
    "dvvideo",
    "vc1",
    "wmv3",
    "mjpeg",
    "prores",
    "dnxhd",
    "h264",
}
HDR = {"smpte2084", "arib-std-b67"}
# Containers in which recordings may be joined end to end. Where the time stamps restart, ffmpeg
# continues without a gap.
JOINED = {"mpegts", "mpeg", "ogg"}
# ffmpeg treats larger steps of the time stamps as a restart (option dts_delta_threshold).
STEP_BACK_S, STEP_AHEAD_S = 0.1, 10.0
# A higher frame rate in a header is only the stream's time base.
MAX_RATE = 1000


@dataclass(frozen=True)
class Timing:
    """When frames are shown. `constant`: all distances are 1 / `rate`, apart from rounding.
    `start_s`: time from the beginning of the file to the first frame.
    """

    rate: Fraction
    constant: bool
    frames: int
    duration_s: float
    last_frame_s: float
    # False for a raw stream whose frames have no duration. They follow each other at `rate`.
    has_stamps: bool = field(default=True, kw_only=True)
    start_s: float = field(default=0.0, kw_only=True)


@dataclass(frozen=True)
class Picture(Timing):
    """The video stream. `width` and `height` are as shown: after rotation, before the pixel aspect
    `sar`. `turned`: rotated or mirrored.
    """

    index: int
    width: int
    height: int
    sar: Fraction
    turned: bool
    rgb: bool
    full_range: bool
    matrix: str
    primaries: str
    transfer: str
    interlaced: bool

    @property
    def shape(self):
        """Width divided by height, as a player shows it."""
        return self.width * self.sar / self.height


@dataclass(frozen=True)
class Sound:
    """The audio stream."""

    index: int
    codec: str
    channels: int
    sample_rate: int


@dataclass(frozen=True)
class Source:
    """One video, one audio and all text subtitle streams of a file, the latter as (index,
    language). `container`: ffmpeg's name.
    """

    container: str
    picture: Picture | None
    sound: Sound | None
    subtitles: tuple
    duration_s: float


def read(path, containers, guard):
    """Describes a file, which is read only as one of `containers`: ffmpeg's names, with commas.
    Raises BadVideo if ffmpeg can decode neither pictures nor sound.
    """
    header = json.loads(
        _ffprobe(path, containers, guard, "-show_streams", "-show_format", "-of", "json") or "{}"
    )
    streams = [stream for stream in header.get("streams", ()) if stream.get("codec_name")]
    videos = [
        stream
        for stream in streams
        if stream["codec_type"] == "video" and stream.get("width") and stream.get("pix_fmt")
    ]
    video = _chosen(
        videos,
        lambda stream: not stream["disposition"]["attached_pic"],
        lambda stream: stream["disposition"]["default"],
    )
    audio = _chosen(
        [
            stream
            for stream in streams
            if stream["codec_type"] == "audio" and stream.get("channels")
        ],
        lambda stream: stream["disposition"]["default"],
    )
    if not video and not audio:
        raise BadVideo("The file holds neither pictures nor sound that can be decoded.")
    container = header["format"]["format_name"]
    sound = audio and Sound(
        audio["index"],
        audio["codec_name"],
        audio["channels"],
        int(audio.get("sample_rate") or 48000),
    )
    texts = [
        stream
        for stream in streams
        if stream["codec_type"] == "subtitle" and stream["codec_name"] in TEXT_SUBTITLES
    ]
    subtitles = tuple(
        (stream["index"], stream.get("tags", {}).get("language", "und")) for stream in texts
    )
    length_s = float(header["format"].get("duration") or 0)
    if not video:
        return Source(container, None, sound, subtitles, length_s)
    times, joined = _frame_times(path, container, guard, video["index"])
    if not times or times[0][0] is None:
        timing = _raw_timing([duration for _, duration in times], video)
    else:
        timing = _timing(times, _rates(video), joined)
        timing = replace(
            timing, start_s=max(0.0, times[0][0] - float(header["format"].get("start_time") or 0))
        )
    if timing.frames == 1 and sound:
        # A song with one picture, which is shown until the song ends.
        timing = replace(
            timing,
            duration_s=max(timing.duration_s, length_s),
            last_frame_s=max(timing.last_frame_s, length_s),
        )
    # Headers of fragmented and growing files can have a wrong length, so use the frames.
    return Source(container, picture(video, timing), sound, subtitles, timing.duration_s)


def _ffprobe(path, container, guard, *arguments):
    opened = ["-protocol_whitelist", "file,pipe", "-format_whitelist", container]
    return ffmpeg.probe([*opened, *arguments, path], guard)


def _chosen(streams, *preferences):
    """The best stream or None. Earlier preferences count more."""
    return max(
        streams, key=lambda stream: [bool(prefers(stream)) for prefers in preferences], default=None
    )


def _frame_times(path, container, guard, index):
    """([(time, duration)] of the shown frames in order, whether the time stamps restart). Times are
    None if the file has none.
    """
    entries = ["-show_entries", "packet=pts_time,dts_time,duration_time,flags", "-of", "csv=p=0"]
    listed = _ffprobe(path, container, guard, "-select_streams", str(index), *entries)
    rows = [line.split(",") for line in listed.splitlines() if line.count(",") >= 3]
    shown = [
        [None if value == "N/A" else float(value) for value in row[:3]]
        for row in rows
        if "D" not in row[3]
    ]
    column = 0 if all(row[0] is not None for row in shown) else 1
    if any(row[column] is None for row in shown):
        return [(None, row[2] or 0.0) for row in shown], False
    times, offset, expected = [], 0.0, None
    for row in shown:
        time, duration = row[column], row[2] or 0.0
        decoded = time if row[1] is None else row[1]
        if (
            container in JOINED
            and expected is not None
            and not -STEP_BACK_S - duration <= decoded + offset - expected <= STEP_AHEAD_S
        ):
            offset = expected - decoded
        expected = decoded + offset + duration
        times.append((time + offset, duration))
    return sorted(times), offset != 0


def _rates(stream):
    """Frame rates in the file's header, the more likely one first."""
    return [
        rate
        for rate in map(_ratio, (stream["r_frame_rate"], stream["avg_frame_rate"]))
        if 0 < rate <= MAX_RATE
    ]


def assumed_matrix(width, height):
    """The colour matrix that players assume if a file has none: BT.709 for HD, BT.601 for SD."""
    return "bt709" if max(width, height) >= 1280 or min(width, height) > 576 else "smpte170m"


def picture(stream, timing):
    """The picture of a video stream, from ffprobe's JSON."""
    width, height, sar = (
        stream["width"],
        stream["height"],
        _ratio(stream.get("sample_aspect_ratio", "1:1").replace(":", "/")) or Fraction(1),
    )
    turn = next(
        (side["rotation"] for side in stream.get("side_data_list", ()) if "rotation" in side), 0
    )
    if round(turn / 90) % 2:
        width, height, sar = height, width, 1 / sar
    order = stream.get("field_order", "unknown")
    assumed = assumed_matrix(width, height)

    def colour(name, otherwise):
        value = stream.get(name)
        return otherwise if value in (None, "unknown", "unspecified", "reserved") else value

    return Picture(
        **vars(timing),
        index=stream["index"],
        width=width,
        height=height,
        sar=sar,
        turned=any("displaymatrix" in side for side in stream.get("side_data_list", ())),
        rgb=colour("color_space", "") == "gbr"
        or any(name in stream["pix_fmt"] for name in ("rgb", "bgr", "gbr", "pal8")),
        full_range=stream.get("color_range") == "pc" or stream["pix_fmt"].startswith("yuvj"),
        matrix=colour("color_space", assumed),
        primaries=colour("color_primaries", assumed),
        transfer=colour("color_transfer", "bt709"),
        interlaced=order in ("tt", "bb", "tb", "bt")
        or order == "unknown"
        and stream["codec_name"] in MAYBE_INTERLACED,
    )


def _ratio(text):
    above, _, below = text.partition("/")
    return Fraction(int(above), int(below)) if int(below or 0) else Fraction(0)


def _raw_timing(durations, stream):
    """The timing of a stream without time stamps. `durations`: of its frames, 0 if unknown."""
    declared, frame_s = _ratio(stream["r_frame_rate"]), durations[0] if durations else 0.0
    # For H.264, ffmpeg 7 reports the rate of fields.
    rates = [rate for rate in (declared, declared / 2) if 0 < rate <= MAX_RATE]
    rate = min(rates, key=lambda rate: abs(1 / rate - frame_s), default=Fraction(25))
    frames = len(durations)
    return Timing(rate, True, frames, float(frames / rate), float(1 / rate), has_stamps=frame_s > 0)


def _timing(times, rates, joined):
    """`times`: [(time, duration)] of the frames; `joined`: the file has several recordings, so the
    distances vary.
    """
    stamps = [time for time, _ in times]
    duration = stamps[-1] - stamps[0]
    last = times[-1][1] or (
        duration / (len(times) - 1) if duration else float(1 / (rates or [Fraction(25)])[0])
    )
    duration += last
    for rate in rates if len(times) > 1 and not joined else ():
        # Matroska and FLV round to milliseconds.
        if all(
            abs(stamp - stamps[0] - number / rate) < 0.0015 for number, stamp in enumerate(stamps)
        ):
            return Timing(rate, True, len(times), duration, last)
    rate = Fraction(len(times) / duration).limit_denominator(1000) if duration > 0 else Fraction(25)
    return Timing(max(rate, Fraction(1, 1000)), False, len(times), duration, last)
