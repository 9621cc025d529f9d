"""Builds ffmpeg's command lines: one decode feeds all outputs of a recipe.

    original ─ whole() ──────────────> finished files
    segment ── pictures() ─> pieces ─┐
    original ─ whole() ────> sounds ─┴─ join() ─> the same finished files

ffmpeg itself rotates and mirrors the picture by the file's display matrix. The results have the
same bytes on every machine: thread counts are fixed, and the files have no metadata and no version
of ffmpeg.
"""

from dataclasses import dataclass
from fractions import Fraction
from itertools import accumulate
from os.path import join as join_path
from os.path import relpath

from .source import HDR, assumed_matrix

FFMPEG = ["ffmpeg", "-nostdin", "-hide_banner", "-v", "error", "-y"]
EXACT = [
    "-map_metadata",
    "-1",
    "-map_chapters",
    "-1",
    "-flags",
    "+bitexact",
    "-fflags",
    "+bitexact",
]
# Time base of the results, in ticks per second. At nearly all frame rates a frame lasts a whole
# number of ticks.
CLOCK = 90000
# Reference white of HDR in cd/m² (ITU-R BT.2408). It becomes the white of SDR.
WHITE = 203
# Below this frame rate there are no B-frames, because they would hide how long the last frame
# lasts.
SLOW = 5
SCALER = "flags=bicubic+accurate_rnd+full_chroma_int+bitexact"
# Colour matrices: ffprobe's name → zscale's name.
MATRICES = {
    "bt709": "709",
    "fcc": "fcc",
    "bt470bg": "470bg",
    "smpte170m": "170m",
    "smpte240m": "7",  # its number, because ffmpeg 5 misspells the name
    "bt2020nc": "2020_ncl",
    "bt2020c": "2020_cl",
}
# ffprobe's name → the name in the filter `scale`, where they differ.
SCALER_MATRICES = {"bt470bg": "bt470", "bt2020nc": "bt2020", "bt2020c": "bt2020"}
EFFECTS = {
    "none": [],
    "grayscale": ["lutyuv=u=128:v=128"],
    "edges": ["edgedetect=low=0.08:high=0.2", "format=yuv420p"],
}
HLS_SEGMENT_S = 4


def even(value):
    return max(2, round(value / 2) * 2)


def fitted(picture, height):
    """Even (width, height) that fit into a 16:9 frame of `height` lines, rotated for portrait.
    Never enlarges.

    Without `height` the picture keeps its size, up to 4K: players refuse larger H.264.
    """
    height = height or 2160
    short, long = sorted((picture.width, picture.height))
    scale = min(1, height / short, Fraction(height * 16, 9 * long))
    return even(picture.width * scale), even(picture.height * scale)


def clock(picture):
    """Ticks per second. At a constant frame rate, each frame lasts a whole number of ticks."""
    rate = picture.rate
    return (
        rate.numerator
        if picture.constant and CLOCK / rate % 1 and rate.numerator >= 10000
        else CLOCK
    )


def timed(picture):
    """Filters for the time stamps. At a constant rate they undo the rounding of containers that
    count milliseconds.

    A recording may begin between two key frames. Then the first frame that can be decoded is shown
    from the beginning.
    """
    begin = f"setpts=if(N\\,PTS\\,min(PTS\\,{picture.start_s:.6f}/TB))"
    even_steps = (
        [f"setpts=STARTPTS+round((PTS-STARTPTS)*TB*{picture.rate})/({picture.rate})/TB"]
        if picture.constant
        else []
    )
    return [f"settb=1/{clock(picture)}", begin, *even_steps]


def shown(picture, size, effect="none", still=False):
    """Filters for size, colours and effect. Both paths and all kinds of outputs use them, so that
    they look the same.

    A still is a JPEG: BT.601 with full range, square pixels.
    """
    matrix = "smpte170m" if still else assumed_matrix(*size)
    full, source = (
        picture.full_range,
        picture.matrix
        if picture.matrix in MATRICES
        else assumed_matrix(picture.width, picture.height),
    )
    scale = f"scale={size[0]}:{size[1]}:{SCALER}"
    if picture.transfer in HDR or picture.primaries == "bt2020":
        curve = picture.transfer if picture.transfer in HDR else "709"
        tone = ["tonemap=mobius:desat=0"] if picture.transfer in HDR else []
        linear = (
            f"zscale=min={MATRICES[source]}:tin={curve}:pin=2020"
            f":rin={'full' if full else 'limited'}:t=linear:p=709:npl={WHITE}"
        )
        filters = [
            scale,
            linear,
            "format=gbrpf32le",
            *tone,
            f"zscale=t=709:p=709:m={MATRICES[matrix]}:r={'full' if still else 'limited'}",
        ]
    elif picture.rgb:
        filters = [f"{scale}:out_color_matrix={matrix}:out_range={'pc' if still else 'tv'}"]
    elif source == matrix and full == still:
        filters = [scale]
    elif still:
        filters = [
            f"{scale}:in_color_matrix={SCALER_MATRICES.get(source, source)}"
            f":out_color_matrix={matrix}:in_range={'pc' if full else 'tv'}:out_range=pc"
        ]
    else:
        # ffmpeg's own scaler would need four times the processor time, because it converts through
        # RGB.
        matrices = (
            f"min={MATRICES[source]}:m={MATRICES[matrix]}"
            f":rin={'full' if full else 'limited'}:r=limited"
        )
        filters = [scale, "format=yuv420p|yuvj420p", f"zscale={matrices}"]
    filters += ["format=yuvj420p" if still else "format=yuv420p"]
    # Otherwise the rounding to even sizes would change the pixel aspect to nearly 1.
    filters += ["setsar=1"] if still or picture.sar == 1 else []
    filters += EFFECTS[effect]
    # Encoder and file take their colour tags from the frames.
    primaries = "bt709" if picture.primaries == "bt2020" else picture.primaries
    tags = f"range=tv:colorspace={matrix}:color_trc=bt709:color_primaries={primaries}"
    return filters if still else [*filters, f"setparams={tags}"]


def h264(picture, video, streamed=False):
    """Encoder options of a file's video tracks. `streamed`: all sizes get key frames where HLS
    cuts.
    """
    rate = min(picture.rate, Fraction(240))
    parameters = (
        f"fps={rate.numerator}/{rate.denominator}"
        + (":force-cfr=1" if picture.constant else "")
        + (":scenecut=0:keyint=infinite" if streamed else "")
    )
    options = [
        "-c:v",
        "libx264",
        "-preset",
        video["preset"],
        "-crf",
        str(video["crf"]),
        "-threads:v",
        str(video["threads"]),
        "-x264-params",
        parameters,
    ]
    options += ["-fps_mode", "vfr", "-enc_time_base", f"1:{clock(picture)}"]
    if streamed:
        options += ["-force_key_frames", f"expr:gte(t,n_forced*{HLS_SEGMENT_S})"]
    if picture.rate < SLOW:
        options += ["-bf", "0"]
    # The encoder does not know how long frames last, but the file needs the duration of the last
    # one.
    return [*options, "-bsf:v", f"setts=pts=PTS:dts=DTS:duration={picture.last_frame_s:.6f}/TB"]


def aac(sound, audio):
    """Filter and encoder options of the sound. Silence fills gaps, so that sound and picture stay
    in sync.
    """
    rate = sound.sample_rate if sound.sample_rate in (44100, 48000) else 48000
    filters = [f"aresample={rate}:async=1:min_hard_comp=0.03"]
    if sound.channels > 2:
        # The sum of all channels of a loud film exceeds full scale.
        filters += [
            "aformat=sample_fmts=fltp:channel_layouts=stereo",
            "alimiter=limit=0.95:level=0:latency=1",
        ]
    return [
        "-af",
        ",".join(filters),
        "-c:a",
        "aac",
        "-b:a",
        f"{audio['bitrate_kbps']}k",
        "-threads:a",
        "1",
    ]


def sizes(picture, output):
    """The picture sizes of an output, largest first. HLS leaves out sizes above the source's."""
    if output["kind"] != "hls":
        return [fitted(picture, output.get("height"))]
    return list(
        dict.fromkeys(fitted(picture, height) for height in sorted(output["heights"], reverse=True))
    )


def span(output, length_s, start_s=0.0, end_s=None):
    """(begin, end) of what an output shows of the video, or of the segment from `start_s` to
    `end_s`. Nothing if begin >= end.
    """
    begin, end = 0.0, length_s
    if output.get("seconds"):
        begin = max(
            0.0, min(length_s * output["start_percent"] / 100, length_s - output["seconds"])
        )
        end = min(length_s, begin + output["seconds"])
    return max(begin, start_s), min(end, length_s if end_s is None else end_s)


def trimmed(output, shown_span, start_s=0.0):
    """Filters that keep only this span. The file begins at `start_s` of the video."""
    begin, end = shown_span
    return (
        [f"trim=start={begin - start_s:.6f}:end={end - start_s:.6f}", "setpts=PTS-STARTPTS"]
        if output.get("seconds")
        else []
    )


@dataclass(frozen=True)
class Stills:
    """Evenly spaced pictures in sheets: the first at `first` seconds, then one every `step`."""

    count: int
    first: float
    step: float
    size: tuple
    columns: int
    rows: int
    # Pixels around each picture. Only a contact sheet has them: cues of thumbnails assume none.
    border: int = 0

    def between(self, start, end):
        """Indices of the pictures in a part of the video."""
        return [
            index for index in range(self.count) if start <= self.first + index * self.step < end
        ]

    @property
    def sheets(self):
        return -(-self.count // (self.columns * self.rows))


def stills(picture, output, length_s):
    """The stills of a poster, a contact sheet or thumbnails."""
    length_s = max(length_s, 0.001)
    if output["kind"] == "poster":
        width, tall = fitted(picture, output.get("height"))
        return Stills(1, length_s / 10, length_s, (even(width * picture.sar), tall), 1, 1)
    width = even(output["tile_width"])
    size = (width, even(min(width / picture.shape, 4 * width)))
    if output["kind"] == "thumbnails":
        return Stills(
            max(1, round(length_s / output["every_s"] + 0.49)),
            0.0,
            output["every_s"],
            size,
            output["columns"],
            output["rows"],
        )
    count = min(max(picture.frames, 1), output["columns"] * output["rows"])
    columns = min(output["columns"], count)
    return Stills(
        count, length_s / count / 2, length_s / count, size, columns, -(-count // columns), 4
    )


def sampled(picture, wanted, first):
    """Filters that pick the frame shown at `first` seconds, and at every step after it."""
    # Repeats the last frame until its end. Otherwise stills of that time would be missing.
    # tpad needs the frame rate, which setpts removes since ffmpeg 7.
    lasting = f"tpad=stop_mode=clone:stop_duration={picture.last_frame_s:.6f},setpts=PTS-STARTPTS"
    return [
        lasting,
        f"fps=fps={1 / wanted.step:.9f}:start_time={first:.6f}:round=up",
        *shown(picture, wanted.size, still=True),
    ]


def laid_out(wanted):
    """Filters and options that put stills into sheets."""
    border = f":padding={wanted.border}:margin={wanted.border}"
    tile = (
        [f"tile={wanted.columns}x{wanted.rows}{border}"] if wanted.columns * wanted.rows > 1 else []
    )
    return tile, [
        "-frames:v",
        str(wanted.sheets),
        "-c:v",
        "mjpeg",
        "-q:v",
        "3",
        "-threads:v",
        "1",
        *EXACT,
        "-f",
        "image2",
        *(["-update", "1"] if wanted.sheets == 1 else []),
    ]


def sheet_name(output, wanted):
    """File name of a sheet. If there are several, %d stands for the number."""
    number = "%d" if wanted.sheets > 1 else "1"
    return (
        output["name"].replace(".vtt", f"-{number}.jpg")
        if output["kind"] == "thumbnails"
        else output["name"]
    )


def moving(output):
    return output["kind"] in ("transcode", "hls")


def possible(source, output):
    """Whether the file has the streams that the output needs. A film of a song has only sound."""
    return bool(
        source.picture or source.sound and output.get("audio") and output["kind"] != "hls"
    ) and bool(source.sound or output["kind"] != "audio")


def cut(path, container, index, parts, folder):
    """Cuts the original into the plan's segments. The options are those of `ingest` (cut.rs), so
    the segments have the same bytes.
    """
    starts = ",".join(map(str, accumulate(part.frames for part in parts[:-1])))
    command = [*FFMPEG, "-fflags", "+genpts", *opened(path, container), "-map", f"0:{index}"]
    command += ["-c", "copy", "-map_metadata", "-1", "-fflags", "+bitexact", "-flags", "+bitexact"]
    command += ["-f", "segment", "-segment_format", "mp4", "-reset_timestamps", "1"]
    return [*command, "-segment_frames", starts, join_path(folder, "%05d.mp4")]


def mp4(picture, target):
    return [
        *EXACT,
        *(["-video_track_timescale", str(clock(picture))] if picture else []),
        "-movflags",
        "+faststart",
        "-f",
        "mp4",
        target,
    ]


def hls(target):
    """One playlist and one media file. The playlist lists the byte ranges of its CMAF segments."""
    return [
        *EXACT,
        "-f",
        "hls",
        "-hls_time",
        str(HLS_SEGMENT_S),
        "-hls_playlist_type",
        "vod",
        "-hls_segment_type",
        "fmp4",
        "-hls_flags",
        "single_file",
        target,
    ]


def playlist(output, name):
    return output["name"].replace(".m3u8", f"-{name}.m3u8")


def opened(path, container, picture=None):
    """Options of an input. ffmpeg may read it only as this container, because a playlist could make
    it open other files or hosts.
    """
    options = ["-protocol_whitelist", "file,pipe", "-format_whitelist", container]
    if picture and not picture.turned and not picture.interlaced:
        # Calls and screen recordings can change their size. New filters would lose the earlier
        # stills, so ffmpeg keeps the old ones.
        options += ["-reinit_filter:v", "0"]
    if picture and not picture.has_stamps:
        options += ["-r", str(picture.rate)]
    return [*options, "-i", path]


def decoded(picture, inputs, chains):
    """The first part of a command: inputs and filters. `chains`: one list of filters for each
    picture stream [v0], [v1], …
    """
    command = [*FFMPEG, *inputs]
    if not chains:
        return command
    common = f"[0:{picture.index}]" + (
        "bwdif=mode=send_frame:deint=interlaced," if picture.interlaced else ""
    )
    common += f"split={len(chains)}" + "".join(f"[s{number}]" for number in range(len(chains)))
    return [
        *command,
        "-filter_complex",
        ";".join(
            [
                common,
                *(
                    f"[s{number}]{','.join(chain)}[v{number}]"
                    for number, chain in enumerate(chains)
                ),
            ]
        ),
    ]


def whole(source, path, outputs, folder, sound_path=None):
    """All outputs of a recipe from a whole file. `sound_path`: the sound, when it is in another
    file.
    """
    picture, sound, chains, targets = source.picture, source.sound, [], []

    def encoded(output, size):
        excerpt = trimmed(output, span(output, source.duration_s))
        chains.append([*timed(picture), *excerpt, *shown(picture, size, output["effect"])])
        return [
            "-map",
            f"[v{len(chains) - 1}]",
            *h264(picture, output["video"], output["kind"] == "hls"),
        ]

    heard = ["-map", "1:0" if sound_path else f"0:{sound.index}"] if sound else []
    for output in outputs:
        target = join_path(folder, output["name"])
        with_sound = sound and output.get("audio")
        if output["kind"] == "hls" and picture:
            for size in sizes(picture, output):
                targets += [
                    *encoded(output, size),
                    *hls(join_path(folder, playlist(output, f"{min(size)}p"))),
                ]
            if with_sound:
                targets += [
                    *heard,
                    *aac(sound, output["audio"]),
                    *hls(join_path(folder, playlist(output, "sound"))),
                ]
        elif output["kind"] in ("transcode", "audio"):
            streams = (
                encoded(output, *sizes(picture, output))
                if picture and output["kind"] == "transcode"
                else []
            )
            streams += [*heard, *aac(sound, output["audio"])] if with_sound else []
            if streams and output["kind"] == "transcode" and not output.get("seconds"):
                streams += subtitles(source)
            targets += (
                [*streams, *mp4(picture if "-c:v" in streams else None, target)] if streams else []
            )
        elif picture and not moving(output):
            wanted = stills(picture, output, picture.duration_s)
            tile, options = laid_out(wanted)
            chains.append([*sampled(picture, wanted, wanted.first), *tile])
            targets += [
                "-map",
                f"[v{len(chains) - 1}]",
                *options,
                join_path(folder, sheet_name(output, wanted)),
            ]
    inputs = opened(path, source.container, picture) + (["-i", sound_path] if sound_path else [])
    return [*decoded(picture, inputs, chains), *targets] if targets else None


def subtitles(source):
    """Text subtitles as tracks of an MP4."""
    options = ["-c:s", "mov_text"] if source.subtitles else []
    for track, (index, language) in enumerate(source.subtitles):
        options += ["-map", f"0:{index}", f"-metadata:s:s:{track}", f"language={language}"]
    return options


def pictures(picture, path, outputs, folder, start_s, length_s):
    """The pictures of one segment, a file for each output: MP4 with a track for each size, or raw
    stills. `length_s`: of the whole video.
    """
    chains, targets = [], []
    end_s = start_s + picture.duration_s
    for output in outputs:
        target = join_path(folder, output["name"])
        if moving(output):
            part = span(output, length_s, start_s, end_s)
            if part[0] >= part[1]:
                continue
            for size in sizes(picture, output):
                chains.append(
                    [
                        *timed(picture),
                        *trimmed(output, part, start_s),
                        *shown(picture, size, output["effect"]),
                    ]
                )
                targets += ["-map", f"[v{len(chains) - 1}]"]
            targets += h264(picture, output["video"], output["kind"] == "hls")
            targets += [*EXACT, "-video_track_timescale", str(clock(picture)), "-f", "mp4", target]
        elif output["kind"] != "audio":
            wanted = stills(picture, output, length_s)
            inside = wanted.between(start_s, end_s)
            if inside:
                first = wanted.first + inside[0] * wanted.step - start_s
                chains.append(sampled(picture, wanted, first))
                targets += ["-map", f"[v{len(chains) - 1}]", "-frames:v", str(len(inside))]
                # At a constant rate, ffmpeg would repeat a first still that does not begin at 0.
                targets += ["-fps_mode", "passthrough"]
                targets += ["-c:v", "rawvideo", "-f", "rawvideo", target]
    return [*decoded(picture, ["-i", path], chains), *targets] if targets else None


def join(picture, output, pieces, sound_path, folder, scratch, delay_s):
    """One output from its pieces, [(path, seconds)], without encoding again. `delay_s`: as in
    `Plan`.
    """
    listed = join_path(scratch, "pieces.txt")
    with open(listed, "w", encoding="utf-8") as out:
        out.writelines(
            f"file '{relpath(path, scratch)}'\nduration {seconds:.6f}\n" for path, seconds in pieces
        )
    command = [
        *FFMPEG,
        "-copyts",
        "-itsoffset",
        f"{delay_s:.6f}",
        "-f",
        "concat",
        "-safe",
        "0",
        "-i",
        listed,
        *(["-i", sound_path] if sound_path else []),
    ]
    if output["kind"] == "transcode":
        streams = ["-map", "0:v", *(["-map", "1:a?", "-map", "1:s?"] if sound_path else [])]
        return [*command, *streams, "-c", "copy", *mp4(picture, join_path(folder, output["name"]))]
    for track, size in enumerate(sizes(picture, output)):
        command += [
            "-map",
            f"0:v:{track}",
            "-c",
            "copy",
            *hls(join_path(folder, playlist(output, f"{min(size)}p"))),
        ]
    return command + (
        ["-map", "1:a", "-c", "copy", *hls(join_path(folder, playlist(output, "sound")))]
        if sound_path
        else []
    )


def assemble(picture, output, path, length_s, folder):
    """Sheets from a file of raw stills."""
    wanted = stills(picture, output, length_s)
    tile, options = laid_out(wanted)
    raw = [
        "-f",
        "rawvideo",
        "-pix_fmt",
        "yuvj420p",
        "-video_size",
        "{}x{}".format(*wanted.size),
        "-i",
        path,
    ]
    return [
        *FFMPEG,
        *raw,
        *(["-vf", ",".join(tile)] if tile else []),
        *options,
        join_path(folder, sheet_name(output, wanted)),
    ]
