"""Whatever ffmpeg converts, vp converts, and the result looks and sounds like the source. ffmpeg
makes every source.
"""

import struct

import pytest

from converting import (
    FILM,
    PICTURES,
    SOUND,
    TONE,
    TURNS,
    X264,
    converted,
    decoded,
    difference,
    frames,
    lavfi,
    samples,
    times,
    turn,
)
from cutting import OUTPUTS, ffmpeg, packets, probe, video_stream

# ffmpeg's arguments for each source. The result must have the same frames at the same times.
SOURCES = {
    "plain.mp4": [*PICTURES, *TONE, *X264],
    "turned.mp4": [*PICTURES, *X264],
    "upside-down.mov": [*PICTURES, *X264],
    "mirrored.mp4": [*PICTURES, *X264],
    "odd-size.webm": [
        *lavfi("testsrc2=size=161x121:rate=25:duration=1"),
        "-c:v",
        "libvpx-vp9",
        "-deadline",
        "realtime",
    ],
    "anamorphic.mp4": [*PICTURES, "-vf", "setsar=16/11", *X264],
    "no-time-stamps.h264": [*PICTURES, *X264, "-bf", "2"],
    "b-frames.avi": [*PICTURES, *TONE, "-c:v", "libx264", "-bf", "2", "-c:a", "mp3"],
    "old-camera.avi": [
        *PICTURES,
        *TONE,
        "-c:v",
        "mjpeg",
        "-pix_fmt",
        "yuvj422p",
        "-c:a",
        "pcm_s16le",
    ],
    "windows.wmv": [*PICTURES, *TONE, "-c:v", "wmv2", "-c:a", "wmav2"],
    "studio.mov": [*PICTURES, "-c:v", "prores_ks", "-pix_fmt", "yuva444p10le"],
    "late-clock.ts": [*PICTURES, *TONE, *X264, "-output_ts_offset", "95000"],
    "milliseconds.mkv": [*lavfi("testsrc2=size=320x180:rate=30000/1001:duration=2"), *X264],
    "jitter.mp4": [
        *PICTURES,
        "-vf",
        "settb=1/90000,setpts=(N*3600+mod(N*7\\,5)*300+gt(N\\,20)*90000)",
        "-fps_mode",
        "vfr",
        "-enc_time_base",
        "1:90000",
        *X264,
    ],
    "slides.gif": [*lavfi("testsrc2=size=320x180:rate=1/3:duration=9"), "-final_delay", "300"],
}


@pytest.mark.parametrize("name", SOURCES)
def test_the_result_has_the_frames_of_its_source_at_their_times(tmp_path, name):
    clip = tmp_path / name
    ffmpeg(*SOURCES[name], clip)
    if clip.stem in TURNS:
        turn(clip, TURNS[clip.stem])
        assert "side_data_list" in video_stream(clip)
    result, made = converted(clip, tmp_path)
    wanted, found = frames(clip), frames(made / "film.mp4")
    assert len(found) == len(wanted) == result["video"]["frames"]
    assert max(map(difference, wanted, found)) < 6
    if name not in (
        "no-time-stamps.h264",
        "b-frames.avi",
    ):  # their packets have no presentation times
        (at, ends), (now_at, now_ends) = times(clip), times(made / "film.mp4")
        assert max(abs(a - b) for a, b in zip(at, now_at, strict=True)) < 0.002
        assert abs(ends - now_ends) < 0.05
    kinds, source = (
        [stream["codec_type"] for stream in probe(path)["streams"]]
        for path in (made / "film.mp4", clip)
    )
    assert kinds == sorted(source, reverse=True)
    stream = video_stream(made / "film.mp4")
    assert "side_data_list" not in stream, "a player would turn it again"
    assert (
        stream.get("sample_aspect_ratio") == ("16:11" if name == "anamorphic.mp4" else "1:1")
        or name == "odd-size.webm"
    )


def test_what_was_trimmed_on_the_phone_does_not_come_back(tmp_path):
    ffmpeg(
        *lavfi("testsrc2=size=320x180:rate=25:duration=6"),
        *lavfi("sine=duration=6"),
        *X264,
        "-bf",
        "2",
        "-g",
        "50",
        tmp_path / "long.mp4",
    )
    ffmpeg(
        "-ss", "1.4", "-i", tmp_path / "long.mp4", "-t", "3", "-c", "copy", tmp_path / "clip.mp4"
    )
    _, made = converted(tmp_path / "clip.mp4", tmp_path)
    wanted, found = frames(tmp_path / "clip.mp4"), frames(made / "film.mp4")
    assert len(found) == len(wanted) and difference(wanted[0], found[0]) < 4


def test_hidden_frames_of_vp8_are_not_counted(tmp_path):
    settings = [
        "-c:v",
        "libvpx",
        "-auto-alt-ref",
        "1",
        "-lag-in-frames",
        "16",
        "-b:v",
        "100k",
        "-passlogfile",
        tmp_path / "log",
    ]
    for number in "12":
        ffmpeg(
            *lavfi("testsrc2=size=320x180:rate=25:duration=4"),
            *settings,
            "-pass",
            number,
            tmp_path / "clip.webm",
        )
    assert len(packets(tmp_path / "clip.webm")) > 100, "this encoder hides no frames"
    _, made = converted(tmp_path / "clip.webm", tmp_path)
    assert len(frames(made / "film.mp4")) == 100 and times(made / "film.mp4")[1] == pytest.approx(
        4, abs=0.01
    )


@pytest.mark.parametrize("container", ["ts", "mpg"])
def test_recordings_joined_end_to_end_play_through(tmp_path, container):
    codecs = X264 if container == "ts" else ["-c:v", "mpeg2video", "-b:v", "2M"]
    for clock in ("3", "200"):
        ffmpeg(
            *PICTURES, *TONE, *codecs, "-output_ts_offset", clock, tmp_path / f"{clock}.{container}"
        )
    for clocks in (["200", "3"], ["3", "200"], ["3", "3"]):
        folder = tmp_path / "-".join(clocks)
        folder.mkdir()
        clip = folder / f"clip.{container}"
        clip.write_bytes(
            b"".join((tmp_path / f"{clock}.{container}").read_bytes() for clock in clocks)
        )
        result, made = converted(clip, folder, [FILM, OUTPUTS[1]])
        assert len(frames(made / "film.mp4")) == 100 and times(made / "film.mp4")[
            1
        ] == pytest.approx(4, abs=0.1), clocks
        assert result["video"]["duration_s"] == pytest.approx(4, abs=0.1)


def test_a_recording_that_begins_between_key_frames_keeps_its_length(tmp_path):
    ffmpeg(
        *lavfi("testsrc2=size=320x180:rate=25:duration=5"),
        *lavfi("sine=duration=5"),
        *X264,
        "-g",
        "50",
        tmp_path / "whole.ts",
    )
    start = int(packets(tmp_path / "whole.ts")[10]["pos"])
    (tmp_path / "clip.ts").write_bytes((tmp_path / "whole.ts").read_bytes()[start:])
    _, made = converted(tmp_path / "clip.ts", tmp_path)
    found = frames(made / "film.mp4")
    assert len(found) < len(packets(tmp_path / "clip.ts")), "all frames can be decoded"
    assert times(made / "film.mp4")[1] == pytest.approx(times(tmp_path / "clip.ts")[1], abs=0.05)


def test_a_recording_whose_size_changes_is_shown_to_its_end(tmp_path):
    for name, size in (("a", "320x180"), ("b", "160x90")):
        ffmpeg(
            *lavfi(f"testsrc2=size={size}:rate=25:duration=2"),
            *TONE,
            *X264,
            "-output_ts_offset",
            "0" if name == "a" else "2",
            tmp_path / f"{name}.ts",
        )
    (tmp_path / "clip.ts").write_bytes(
        (tmp_path / "a.ts").read_bytes() + (tmp_path / "b.ts").read_bytes()
    )
    _, made = converted(tmp_path / "clip.ts", tmp_path, [FILM, OUTPUTS[1]])
    wanted = frames(tmp_path / "clip.ts")
    assert max(map(difference, wanted, frames(made / "film.mp4"))) < 12 and len(wanted) == 100
    # The last tile of the contact sheet.
    tile = frames(made / "contact-sheet.jpg", ["crop=iw/4:ih/4:iw*3/4:ih*3/4"])[0]
    assert difference(tile, wanted[96]) < 20


def test_a_damaged_frame_does_not_affect_the_others(tmp_path):
    clip = tmp_path / "clip.mp4"
    ffmpeg(*PICTURES, *X264, "-g", "10", clip)
    packet = packets(clip)[13]
    with open(clip, "r+b") as file:
        file.seek(int(packet["pos"]) + 4)
        file.write(b"\xff" * (int(packet["size"]) - 4))
    _, made = converted(clip, tmp_path)
    assert 49 <= len(frames(made / "film.mp4")) <= 50 and times(made / "film.mp4")[
        1
    ] == pytest.approx(2, abs=0.05)


def test_a_song_with_one_picture_shows_it_to_the_end(tmp_path):
    ffmpeg(*PICTURES, "-frames:v", "1", *X264, tmp_path / "still.mp4")
    ffmpeg(
        "-i",
        tmp_path / "still.mp4",
        *lavfi("sine=duration=5"),
        "-c:v",
        "copy",
        tmp_path / "clip.mp4",
    )
    _, made = converted(tmp_path / "clip.mp4", tmp_path)
    assert times(made / "film.mp4")[1] == pytest.approx(5, abs=0.1)


def colour(path):
    """The first frame in colours, small, shown by its tags or else as players guess."""
    stream = video_stream(path)
    matrix = stream.get("color_space", "bt709" if stream["height"] > 576 else "smpte170m")
    matrix = matrix.removesuffix("bg")  # the filter's name of bt470bg
    return decoded(
        path,
        "-frames:v",
        "1",
        "-vf",
        f"scale=64:36:flags=area:in_color_matrix={matrix},format=rgb24",
        "-f",
        "rawvideo",
    )


BARS = lavfi("smptehdbars=size=1280x720:rate=25:duration=0.2", "-vf")


@pytest.mark.parametrize("height", [720, 360])
@pytest.mark.parametrize(
    "tags", [[], ["-color_range", "pc", "-colorspace", "bt709"]], ids=["untagged", "full range"]
)
def test_colours_stay_whatever_the_size(tmp_path, height, tags):
    full = "out_range=pc:" if tags else ""
    ffmpeg(
        *BARS,
        f"scale={full}out_color_matrix=bt709,format=yuv420p",
        *X264,
        "-crf",
        "5",
        *tags,
        tmp_path / "clip.mp4",
    )
    _, made = converted(tmp_path / "clip.mp4", tmp_path, [{**FILM, "height": height}])
    assert difference(colour(tmp_path / "clip.mp4"), colour(made / "film.mp4")) < 3
    stream = video_stream(made / "film.mp4")
    assert stream["color_range"] == "tv" and {
        "color_space",
        "color_primaries",
        "color_transfer",
    } < set(stream)


@pytest.mark.parametrize("matrix", ["bt470bg", "bt2020nc", "fcc", "smpte240m"])
def test_a_rare_colour_matrix_gives_a_film_and_a_poster(tmp_path, matrix):
    ffmpeg(*BARS, f"format=yuv420p,setparams=colorspace={matrix}", *X264, tmp_path / "clip.mp4")
    assert video_stream(tmp_path / "clip.mp4")["color_space"] == matrix
    poster = {"name": "poster.jpg", "kind": "poster"}
    _, made = converted(tmp_path / "clip.mp4", tmp_path, [FILM, poster])
    assert difference(colour(made / "film.mp4"), colour(made / "poster.jpg")) < 10


@pytest.mark.parametrize("rate", ["25/2", "30000/1001", "240", "1000"])
def test_a_raw_stream_plays_at_the_rate_that_it_declares(tmp_path, rate):
    ffmpeg(*lavfi(f"testsrc2=size=160x120:rate={rate}:duration=2"), *X264, tmp_path / "clip.h264")
    _, made = converted(tmp_path / "clip.h264", tmp_path)
    assert times(made / "film.mp4")[1] == pytest.approx(2, abs=0.1)


@pytest.mark.parametrize("curve", ["smpte2084", "arib-std-b67"])
def test_hdr_becomes_sdr_with_the_colours_of_the_scene(tmp_path, curve):
    ffmpeg(
        *BARS,
        "scale=out_color_matrix=bt709,format=yuv420p",
        *X264,
        "-crf",
        "5",
        "-colorspace",
        "bt709",
        tmp_path / "scene.mp4",
    )
    linear = "zscale=tin=709:min=709:pin=709:p=709:t=linear:npl=203,format=gbrpf32le"
    hdr = f"zscale=t={curve}:p=2020:m=2020_ncl:npl=203,format=yuv420p10le"
    parameters = f"log-level=none:crf=8:colorprim=bt2020:transfer={curve}:colormatrix=bt2020nc"
    ffmpeg(
        "-i",
        tmp_path / "scene.mp4",
        "-vf",
        f"{linear},{hdr}",
        "-c:v",
        "libx265",
        "-preset",
        "ultrafast",
        "-x265-params",
        parameters,
        tmp_path / "clip.mp4",
    )
    _, made = converted(tmp_path / "clip.mp4", tmp_path)
    assert difference(colour(tmp_path / "scene.mp4"), colour(made / "film.mp4")) < 12
    assert video_stream(made / "film.mp4")["color_transfer"] == "bt709"


@pytest.mark.parametrize("order", ["top", "bottom"])
def test_interlaced_video_has_no_combs(tmp_path, order):
    """A bar moves 8 pixels from field to field: in a frame of both fields, lines differ from their
    neighbours.
    """
    moving = [
        *lavfi("color=gray:size=320x180:rate=50:duration=2"),
        *lavfi("color=white:size=40x180:rate=50:duration=2"),
    ]
    woven = (
        f"[0][1]overlay=x=mod(n*8\\,280),tinterlace=mode=interleave_{order},setfield={order[0]}ff"
    )
    flags = ["-flags", "+ildct+ilme", "-x264-params", f"{order[0]}ff=1"]
    ffmpeg(*moving, "-filter_complex", woven, "-r", "25", *X264, *flags, tmp_path / "clip.mp4")
    _, made = converted(tmp_path / "clip.mp4", tmp_path)

    def combs(path):
        raw = decoded(path, "-vf", "format=gray,crop=320:180", "-f", "rawvideo")
        return sum(abs(raw[at] - raw[at + 320]) > 40 for at in range(0, len(raw) - 320, 7))

    assert combs(made / "film.mp4") < combs(tmp_path / "clip.mp4") / 10


def test_dialogue_of_surround_sound_stays_audible(tmp_path):
    ffmpeg(
        *PICTURES,
        *lavfi("aevalsrc=0|0|0.5*sin(3000*t)|0|0|0:c=5.1:duration=2"),
        *X264,
        tmp_path / "clip.mp4",
    )
    _, made = converted(tmp_path / "clip.mp4", tmp_path)
    peak, before = (
        max(map(abs, samples(path))) for path in (made / "film.mp4", tmp_path / "clip.mp4")
    )
    assert peak > before * 0.631, "it lost more than 4 dB"
    assert probe(made / "film.mp4")["streams"][1]["channels"] == 2


def test_all_frames_of_an_old_phones_sound_are_heard(tmp_path):
    """Old phones put many AMR frames into one packet. ffmpeg decodes only the first of them, and
    cannot write such packets.
    """
    noise = bytes(range(7, 247, 20))
    (tmp_path / "sound.amr").write_bytes(b"#!AMR\n" + (b"\x04" + noise) * 200)
    ffmpeg("-i", tmp_path / "sound.amr", "-c", "copy", tmp_path / "clip.3gp")
    data = bytearray((tmp_path / "clip.3gp").read_bytes())
    struct.pack_into(">II", data, data.find(b"stsz") + 8, 50 * 13, 4)
    struct.pack_into(">II", data, data.find(b"stts") + 12, 4, 50 * 160)
    struct.pack_into(">I", data, data.find(b"stsc") + 16, 4)
    (tmp_path / "clip.3gp").write_bytes(data)
    assert len(probe(tmp_path / "clip.3gp")["packets"]) == 4
    _, made = converted(tmp_path / "clip.3gp", tmp_path, [SOUND])
    heard = samples(made / "sound.m4a", "-ar", "8000", "-ac", "1")
    blocks = [max(map(abs, heard[at : at + 1600])) for at in range(1600, len(heard) - 1600, 1600)]
    assert min(blocks) > max(blocks) / 10, (
        "there is silence between the first frames of the packets"
    )


@pytest.mark.parametrize("late", ["picture", "sound"])
def test_sound_stays_with_the_picture(tmp_path, late):
    """After a second of black and silence, white and a tone begin together; one of the two tracks
    begins late.
    """
    picture = lavfi(
        "color=black:size=320x180:rate=25:duration=1[a];"
        "color=white:size=320x180:rate=25:duration=1[b];[a][b]concat"
    )
    sound = lavfi("aevalsrc=gte(t\\,1)*sin(3000*t):duration=2")
    ffmpeg(*picture, *sound, *X264, "-c:a", "pcm_s16le", tmp_path / "both.mov")
    both = ["-i", tmp_path / "both.mov"]
    second_half = ["-itsoffset", "0.5", "-ss", "0.5", *both]
    inputs = [*second_half, *both] if late == "picture" else [*both, *second_half]
    ffmpeg(*inputs, "-map", "0:v", "-map", "1:a", *X264, "-c:a", "pcm_s16le", tmp_path / "clip.mov")
    _, made = converted(tmp_path / "clip.mov", tmp_path)
    stamps = sorted(float(packet["pts_time"]) for packet in packets(made / "film.mp4"))
    bright = next(
        stamp
        for stamp, frame in zip(stamps, frames(made / "film.mp4"), strict=True)
        if frame[0] > 128
    )
    heard = samples(made / "film.mp4", "-af", "aresample=8000:async=1:first_pts=0", "-ac", "1")
    loud = next(at for at, value in enumerate(heard) if abs(value) > 8000) / 8000
    assert abs(bright - loud) < 0.04 and bright == pytest.approx(1, abs=0.04)


def test_text_subtitles_are_kept(tmp_path):
    (tmp_path / "s.srt").write_text("1\n00:00:00,500 --> 00:00:01,500\nGrüße\n")
    ffmpeg(
        *PICTURES,
        *TONE,
        "-i",
        tmp_path / "s.srt",
        *X264,
        "-c:s",
        "srt",
        "-metadata:s:s:0",
        "language=ger",
        tmp_path / "clip.mkv",
    )
    _, made = converted(tmp_path / "clip.mkv", tmp_path)
    stream = probe(made / "film.mp4")["streams"][2]
    assert stream["codec_name"] == "mov_text" and stream["tags"]["language"] == "ger"
