"""The tasks of a worker: both paths give the same results, and limits and cancellations hold."""

import contextlib
import os
import threading
import time
from pathlib import Path

import pytest

from converting import (
    FILM,
    PICTURES,
    SOUND,
    TONE,
    TURNS,
    X264,
    Folder,
    converted,
    difference,
    frames,
    lavfi,
    times,
    turn,
)
from cutting import (
    AUDIO,
    OUTPUTS,
    VIDEO,
    children,
    cut,
    ffmpeg,
    plan,
    probe,
)
from vpstream import work
from vpstream.errors import BadVideo, Cancelled

EVERYTHING = [
    {**FILM, "height": 1080},
    OUTPUTS[1],
    SOUND,
    {"name": "poster.jpg", "kind": "poster"},
    {
        "name": "hls.m3u8",
        "kind": "hls",
        "heights": [1080, 720, 360, 180],
        "effect": "none",
        "video": VIDEO,
        "audio": AUDIO,
    },
    {
        "name": "preview.mp4",
        "kind": "transcode",
        "height": 180,
        "effect": "grayscale",
        "seconds": 3,
        "start_percent": 30,
        "video": VIDEO,
    },
    {
        "name": "thumbnails.vtt",
        "kind": "thumbnails",
        "every_s": 2,
        "columns": 2,
        "rows": 2,
        "tile_width": 80,
    },
]


@pytest.fixture(scope="module")
def both_paths(tmp_path_factory):
    """Every kind of output of one video, made from the whole file and from segments."""
    folder = tmp_path_factory.mktemp("both")
    (folder / "s.srt").write_text("1\n00:00:04,500 --> 00:00:05,500\nGrüße\n")
    clip = folder / "clip.mp4"
    inputs = [
        *lavfi("testsrc2=size=640x360:rate=30000/1001:duration=11"),
        "-itsoffset",
        "0.3",
        *lavfi("sine=duration=10"),
        "-i",
        folder / "s.srt",
    ]
    ffmpeg(*inputs, *X264, "-g", "45", "-bf", "2", "-c:s", "mov_text", clip)
    turn(clip, TURNS["turned"])
    whole, made = converted(clip, folder, EVERYTHING)
    raw, data = cut(clip, outputs=EVERYTHING)
    job = raw["job"]
    store = Folder(
        clip, folder / "joined", {f"work/{job}/in/{name}": body for name, body in data.items()}
    )
    assert len(data) >= 5
    for name in data:
        work.process_segment(store, raw, job, name)
    work.process_sound(store, raw, job)
    return whole, made, work.join_job(store, raw, job, 1), store.made


def test_segments_give_the_same_results_as_the_whole_file(both_paths):
    whole, made, joined, of_segments = both_paths
    assert [output["name"] for output in whole["outputs"]] == [
        output["name"] for output in joined["outputs"]
    ]
    assert whole["video"] == joined["video"]
    for name in ("film.mp4", "preview.mp4", "hls-360p.m3u8"):
        wanted, found = frames(made / name), frames(of_segments / name)
        assert len(wanted) == len(found) and max(map(difference, wanted, found)) < 5, name
        assert times(made / name)[0] == pytest.approx(times(of_segments / name)[0], abs=0.0001)
    for name in ("poster.jpg", "contact-sheet.jpg", "thumbnails-2.jpg"):
        assert difference(frames(made / name)[0], frames(of_segments / name)[0]) < 5, name
    wanted, found = (probe(folder / "film.mp4")["streams"] for folder in (made, of_segments))
    assert [stream["codec_name"] for stream in found] == ["h264", "aac", "mov_text"]
    for one, other in zip(wanted, found, strict=True):
        for moment in ("start_time", "duration"):
            assert float(one[moment]) == pytest.approx(float(other[moment]), abs=0.002), (
                one["codec_name"],
                moment,
            )


def test_hls_has_only_the_sizes_of_its_source_and_plays_from_its_master(both_paths):
    made = both_paths[1]
    master = (made / "hls.m3u8").read_text()
    assert [line for line in master.splitlines() if line.endswith("p.m3u8")] == [
        "hls-360p.m3u8",
        "hls-180p.m3u8",
    ]
    assert "RESOLUTION=360x640" in master and 'CODECS="avc1.' in master
    media = (made / "hls-360p.m3u8").read_text()
    assert "#EXT-X-MAP:" in media and media.count("#EXTINF:") == 3
    assert len(probe(made / "hls.m3u8")["streams"]) == 3


def test_cues_name_the_thumbnail_of_each_moment(both_paths):
    cues = (both_paths[1] / "thumbnails.vtt").read_text().split("\n\n")[1:]
    assert len([cue for cue in cues if cue.strip()]) == 6
    assert cues[4] == "00:00:08.000 --> 00:00:10.000\nthumbnails-2.jpg#xywh=0,0,80,142"


def test_a_preview_is_short_and_silent(both_paths):
    assert times(both_paths[1] / "preview.mp4")[1] == pytest.approx(3, abs=0.05)
    assert len(probe(both_paths[1] / "preview.mp4")["streams"]) == 1


def test_results_begin_with_their_index_and_repeat_byte_for_byte(tmp_path):
    ffmpeg(*PICTURES, *TONE, *X264, tmp_path / "clip.mp4")
    made = []
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
        made.append(
            (converted(tmp_path / "clip.mp4", tmp_path / name)[1] / "film.mp4").read_bytes()
        )
    assert made[0] == made[1] and made[0].find(b"moov") < made[0].find(b"mdat")


def test_a_segment_with_fewer_frames_than_its_source_is_noticed(tmp_path):
    ffmpeg(
        *lavfi("testsrc2=size=320x180:rate=25:duration=4"), *X264, "-g", "25", tmp_path / "clip.mp4"
    )
    raw, data = cut(tmp_path / "clip.mp4")
    raw["segments"][1]["frames"] += 1
    store = Folder(
        tmp_path / "clip.mp4",
        tmp_path / "made",
        {f"work/{raw['job']}/in/{name}": body for name, body in data.items()},
    )
    with pytest.raises(BadVideo, match="gives 50 frames instead of 51"):
        work.process_segment(store, raw, raw["job"], "00001")


@pytest.mark.parametrize(
    ("make", "outputs", "sentence"),
    [
        (TONE, [OUTPUTS[1]], "choose the recipe audio"),
        (PICTURES, [SOUND], "pictures but no sound"),
    ],
)
def test_an_output_without_its_input_is_refused_with_advice(tmp_path, make, outputs, sentence):
    ffmpeg(*make, tmp_path / "clip.mp4")
    with pytest.raises(BadVideo, match=sentence):
        converted(tmp_path / "clip.mp4", tmp_path, outputs)


def test_a_song_is_converted_as_a_film_without_pictures(tmp_path):
    ffmpeg(*TONE, tmp_path / "song.mp3")
    result, made = converted(tmp_path / "song.mp3", tmp_path, [FILM, OUTPUTS[1]])
    assert [output["name"] for output in result["outputs"]] == ["film.mp4"] and result[
        "video"
    ] is None
    assert result["audio"] and len(probe(made / "film.mp4")["streams"]) == 1


def test_the_sound_of_a_video_is_converted_without_its_pictures(tmp_path):
    ffmpeg(*PICTURES, *TONE, *X264, tmp_path / "clip.mp4")
    result, made = converted(tmp_path / "clip.mp4", tmp_path, [SOUND])
    assert [stream["codec_type"] for stream in probe(made / "sound.m4a")["streams"]] == ["audio"]
    assert result["video"] is None


def test_lost_segments_are_cut_again_with_the_same_bytes(tmp_path):
    clip = tmp_path / "clip.mp4"
    ffmpeg(*lavfi("testsrc2=size=320x180:rate=25:duration=8"), *X264, "-g", "25", "-bf", "2", clip)
    raw, data = cut(clip)
    wanted = {f"work/{raw['job']}/in/{name}": body for name, body in data.items()}
    store = Folder(clip, tmp_path / "made", list(wanted.items())[1:2])
    work.cut_again(store, raw, raw["job"])
    assert store.objects == wanted and len(wanted) >= 3


def test_an_upload_that_ingest_has_not_examined_gives_the_same_result(tmp_path):
    part, clip = tmp_path / "part.ts", tmp_path / "clip.ts"
    ffmpeg(*lavfi("testsrc2=size=160x120:rate=25:duration=2"), *TONE, *X264, "-t", "2", part)
    # Only in some containers may the time stamps restart.
    clip.write_bytes(part.read_bytes() * 2)
    examined, _ = converted(clip, tmp_path)
    raw = plan(clip, clip.name, [FILM]) | {"format": "avi,mov,mpegts"}
    assert work.convert_whole(Folder(clip, tmp_path / "again"), raw, raw["job"], 1) == examined


@pytest.mark.parametrize("task", ["whole", "segment", "sound"])
def test_ffmpeg_ends_within_seconds_when_its_job_is_cancelled(tmp_path, monkeypatch, task):
    clip = tmp_path / "clip.mp4"
    ffmpeg(*lavfi("testsrc2=size=320x180:rate=25:duration=4"), *TONE, *X264, "-g", "25", clip)
    raw, data = cut(clip)
    job = raw["job"]
    store = Folder(clip, tmp_path / "made", {f"work/{job}/in/00000": data["00000"]})
    # ffmpeg reads the clip so slowly that it needs minutes.
    monkeypatch.setattr(work.convert, "FFMPEG", [*work.convert.FFMPEG, "-readrate", "0.01"])
    cancelled_at, ended = [], threading.Event()

    def cancel_when_ffmpeg_runs():
        while not cancelled_at and not ended.wait(0.05):
            for pid in children():
                with contextlib.suppress(OSError):
                    if Path(f"/proc/{pid}/comm").read_text() == "ffmpeg\n":
                        store.put(f"jobs/{job}/cancel.json", b"{}")
                        cancelled_at.append(time.monotonic())

    threading.Thread(target=cancel_when_ffmpeg_runs).start()
    tasks = {"whole": (work.convert_whole, 1), "segment": (work.process_segment, "00000")}
    run, *arguments = tasks.get(task, (work.process_sound,))
    try:
        with pytest.raises(Cancelled):
            run(store, raw, job, *arguments)
    finally:
        ended.set()
    assert time.monotonic() - cancelled_at[0] < 5 and not children()


@pytest.mark.parametrize(
    ("limits", "sentence"),
    [
        ({"output_bytes": 1000}, "result is too large"),
        ({"duration_s": 1}, "too long"),
        ({"probe_s": 0}, "cannot be examined"),
    ],
)
def test_a_worker_enforces_the_limits_of_the_plan(tmp_path, limits, sentence):
    ffmpeg(*lavfi("testsrc2=size=64x36:rate=1:duration=20"), *X264, tmp_path / "clip.mp4")
    with pytest.raises(BadVideo, match=sentence):
        converted(tmp_path / "clip.mp4", tmp_path, **limits)


def test_a_picture_that_grows_beyond_the_limit_midway_is_refused(tmp_path):
    ffmpeg(*lavfi("testsrc2=size=64x36:rate=25:duration=8"), *X264, tmp_path / "a.h264")
    ffmpeg(*lavfi("color=size=1920x1080:rate=25:duration=0.2"), *X264, tmp_path / "b.h264")
    clip = tmp_path / "clip.h264"
    clip.write_bytes((tmp_path / "a.h264").read_bytes() + (tmp_path / "b.h264").read_bytes())
    with pytest.raises(BadVideo, match="picture is too large"):
        converted(clip, tmp_path, pixels=64 * 36)


@pytest.mark.parametrize("name", ["clip.mp4", "clip.mkv", "clip.avi", "clip.flv"])
def test_the_readable_part_of_a_truncated_file_is_converted(tmp_path, name):
    index_first = ["-movflags", "+faststart"] if name == "clip.mp4" else []
    ffmpeg(*PICTURES, *TONE, *X264, "-g", "5", "-c:a", "aac", *index_first, tmp_path / name)
    os.truncate(tmp_path / name, (tmp_path / name).stat().st_size * 6 // 10)
    _, made = converted(tmp_path / name, tmp_path, [FILM, OUTPUTS[1]])
    assert len(frames(made / "film.mp4")) == len(frames(tmp_path / name)) in range(20, 40)


def test_the_complete_fragments_of_a_truncated_file_are_converted(tmp_path):
    clip = tmp_path / "clip.mp4"
    ffmpeg(*PICTURES, *X264, "-g", "10", "-movflags", "+frag_keyframe+empty_moov", clip)
    raw, last = plan(clip, clip.name, [FILM]), clip.read_bytes().rfind(b"moof") - 4
    os.truncate(clip, last + 70)
    store = Folder(clip, tmp_path / "made")
    result = work.convert_whole(store, raw | {"readable_bytes": last}, raw["job"], 1)
    assert result["video"]["frames"] == 40
