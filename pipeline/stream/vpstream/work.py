"""The tasks that run on workers: a segment, the sound, the join of both, or the whole file at once.
One more task cuts the segments again if Kafka has lost them.
"""

import contextlib
import hashlib
import json
import os
import tempfile
import time
import traceback
from dataclasses import replace

from . import convert, fence, ffmpeg, playlists, source
from .errors import BadVideo, Cancelled, Crashed, Exhausted, Fenced, Interrupted
from .guard import Guard
from .plan import read
from .scheduler import NEAR
from .segments import in_key

WHOLE, SOUND, JOIN, CUT = "whole", "sound", "join", "cut"
CONTENT_TYPES = {
    ".mp4": "video/mp4",
    ".m4a": "audio/mp4",
    ".m4s": "video/mp4",
    ".jpg": "image/jpeg",
    ".jpeg": "image/jpeg",
    ".m3u8": "application/vnd.apple.mpegurl",
    ".vtt": "text/vtt",
}


@contextlib.contextmanager
def scratch(store, plan, prefix):
    """Yields (a temporary folder for one task, the task's guard). If this process is killed on an
    executor, Spark deletes the folder with the application.
    """
    parent = os.environ.get("SPARK_LOCAL_DIRS", "").split(",")[0] or None
    with tempfile.TemporaryDirectory(prefix=prefix, dir=parent) as folder:
        guard = Guard(store, plan, folder)
        os.mkdir(guard.made)
        guard.check()
        yield folder, guard


def out_key(job, segment, name):
    return f"work/{job}/out/{segment}/{name}"


def missing(plan, keys):
    """The sound and the segments that still lack an output. `keys`: the existing ones below
    `work/JOB/out/`.

    The sound comes first, because it takes long on one core. At the end, the other cores would wait
    for it.
    """
    parts = [
        part.name
        for part in plan.parts
        if any(out_key(plan.job, part.name, output["name"]) not in keys for output in plan.outputs)
    ]
    return [SOUND] * (out_key(plan.job, SOUND, "made.json") not in keys) + parts


def attempt(work, *arguments):
    """Runs work and returns (state, value): done, failed, cancelled, crashed, exhausted, again,
    fenced or broken. The Spark task never fails.
    """
    try:
        return "done", work(*arguments)
    except BadVideo as error:
        return "failed", str(error)
    except Cancelled:
        return "cancelled", None
    except Crashed as error:
        return "crashed", str(error)
    except Fenced as error:
        return "fenced", str(error)
    except Interrupted as error:
        return "again", str(error)
    except (Exhausted, OSError) as error:
        return "exhausted", str(error)
    except Exception as error:  # a bug: it will probably happen again, so the retries are limited
        where = traceback.extract_tb(error.__traceback__)[-1]
        return "broken", f"{error!r} in {os.path.basename(where.filename)}:{where.lineno}"


def cut_again(store, raw_plan, job):
    """Makes the segments that are not on S3 from the original. Returns {"total_s"}."""
    begun = time.monotonic()
    plan = read(raw_plan, job)
    with scratch(store, plan, "vp-cut-") as (folder, guard):
        original = _original(store, plan, folder, guard)
        command = convert.cut(original, plan.container, plan.picture.index, plan.parts, folder)
        ffmpeg.run(command, guard, ffmpeg.NICE_NEAR)
        stored = store.keys(in_key(job, ""))
        for part in plan.parts:
            guard.check()
            if in_key(job, part.name) not in stored:
                path = os.path.join(folder, f"{part.name}.mp4")
                _verify(part, path)
                store.upload(in_key(job, part.name), path)
    return {"total_s": time.monotonic() - begun}


def _verify(part, path):
    if not os.path.exists(path) or _sha256(path) != part.sha256:
        raise BadVideo(f"Segment {part.name} differs from the one that was cut.")


def _sha256(path):
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def process_segment(store, raw_plan, job, segment):
    """The pictures of one segment, for every output. Returns {"ffmpeg_s", "total_s"}."""
    begun = time.monotonic()
    plan = read(raw_plan, job)
    part = plan.parts[int(segment)]
    with scratch(store, plan, "vp-segment-") as (folder, guard):
        path, made = os.path.join(folder, "segment"), guard.made
        _download(store, in_key(job, segment), path, guard)
        _verify(part, path)
        picture = replace(
            plan.picture, index=0, duration_s=part.length_s, last_frame_s=part.last_frame_s
        )
        # ffmpeg reports the frames of the first output, so this must be one that shows all of them.
        outputs = sorted(
            plan.outputs,
            key=lambda output: not convert.moving(output) or bool(output.get("seconds")),
        )
        started = time.monotonic()
        command = convert.pictures(
            picture, path, outputs, made, part.start_s, plan.picture.duration_s
        )
        frames = ffmpeg.run(
            command, guard, ffmpeg.NICE_NEAR if len(plan.parts) <= NEAR else ffmpeg.NICE
        )
        spent = time.monotonic() - started
        if frames != part.frames:
            raise BadVideo(f"Segment {segment} gives {frames} frames instead of {part.frames}.")
        for output in plan.outputs:
            path = os.path.join(made, output["name"])
            if os.path.exists(path):
                store.upload(out_key(job, segment, output["name"]), path)
            else:
                store.put_if_absent(out_key(job, segment, output["name"]), b"")
    return {"ffmpeg_s": spent, "total_s": time.monotonic() - begun}


def process_sound(store, raw_plan, job):
    """Converts sound and subtitles of the original, to one file for each output with sound."""
    begun = time.monotonic()
    plan = read(raw_plan, job)
    with scratch(store, plan, "vp-sound-") as (folder, guard):
        original, made = _original(store, plan, folder, guard), guard.made
        wanted = [
            {**output, "kind": "audio" if output["kind"] == "audio" else "transcode"}
            for output in plan.outputs
            if output.get("audio")
        ]
        heard = replace(source.read(original, plan.container, guard), picture=None)
        sound = _readable_sound(heard, original, folder, guard)
        command = convert.whole(heard, original, wanted, made, sound)
        if command:
            ffmpeg.run(command, guard, ffmpeg.NICE_NEAR)
        names = sorted(os.listdir(made))
        for name in names:
            store.upload(out_key(job, SOUND, name), os.path.join(made, name))
        store.put_if_absent(out_key(job, SOUND, "made.json"), json.dumps(names).encode())
    return {"ffmpeg_s": time.monotonic() - begun, "total_s": time.monotonic() - begun}


def join_job(store, raw_plan, job, generation):
    """Joins the pieces and uploads the results. Returns their description for result.json."""
    plan = read(raw_plan, job)
    heard = json.loads(store.get(out_key(job, SOUND, "made.json")) or b"[]")
    with scratch(store, plan, "vp-join-") as (folder, guard):
        made = guard.made
        for output in plan.outputs:
            name, sound = output["name"], None
            if name in heard:
                sound = os.path.join(made if output["kind"] == "audio" else folder, name)
                _download(store, out_key(job, SOUND, name), sound, guard)
            if output["kind"] != "audio":
                _join_pictures(store, plan, output, sound, folder, guard)
        playlists.write(plan.picture, plan.outputs, made, plan.picture.duration_s)
        frames, duration_s = plan.picture.frames, plan.picture.duration_s
        return _publish(store, guard, generation, frames, duration_s, bool(heard))


def _join_pictures(store, plan, output, sound, folder, guard):
    pieces, made = [], guard.made
    for part in plan.parts:
        path = os.path.join(folder, f"piece-{part.name}")
        _download(store, out_key(plan.job, part.name, output["name"]), path, guard)
        if os.path.getsize(path):
            begin, end = convert.span(
                output, plan.picture.duration_s, part.start_s, part.start_s + part.length_s
            )
            pieces.append((path, end - begin))
    if convert.moving(output):
        delay_s = 0.0 if output.get("seconds") else plan.delay_s
        command = convert.join(plan.picture, output, pieces, sound, made, folder, delay_s)
    else:
        raw = os.path.join(folder, "stills")
        with open(raw, "wb") as out:
            for path, _ in pieces:
                with open(path, "rb") as piece:
                    out.write(piece.read())
        command = convert.assemble(plan.picture, output, raw, plan.picture.duration_s, made)
    ffmpeg.run(command, guard, ffmpeg.NICE_NEAR)
    for path, _ in pieces:
        os.remove(path)


def convert_whole(store, raw_plan, job, generation):
    """Makes all results from the original file with one ffmpeg. Returns their description for
    result.json.
    """
    plan = read(raw_plan, job)
    with scratch(store, plan, "vp-whole-") as (folder, guard):
        original = _original(store, plan, folder, guard)
        seen = source.read(original, plan.container, guard)
        if seen.picture:
            guard.check_length(seen.duration_s)
        if not any(convert.possible(seen, output) for output in plan.outputs):
            raise BadVideo(
                "The file has sound but no pictures: choose the recipe audio."
                if seen.sound
                else "The file has pictures but no sound."
            )

        def report(position_s):
            fence.check(store, generation)
            store.put(
                f"work/{job}/progress.json",
                json.dumps({"position_s": position_s, "duration_s": seen.duration_s}).encode(),
            )

        try:
            frames = _convert(seen, original, plan.outputs, folder, guard, report)
        except BadVideo:
            if not seen.subtitles:
                raise
            # The subtitles may be the cause, so try without them. ffmpeg overwrites the outputs.
            seen = replace(seen, subtitles=())
            frames = _convert(seen, original, plan.outputs, folder, guard, report)
        shows_pictures = any(output["kind"] != "audio" for output in plan.outputs)
        if seen.picture and shows_pictures and not frames:
            raise BadVideo("No picture of the video can be decoded.")
        playlists.write(seen.picture, plan.outputs, guard.made, seen.duration_s)
        return _publish(store, guard, generation, frames, seen.duration_s, bool(seen.sound))


def _convert(seen, original, outputs, folder, guard, report):
    sound = _readable_sound(seen, original, folder, guard)
    command = convert.whole(seen, original, outputs, guard.made, sound)
    return ffmpeg.run(command, guard, ffmpeg.NICE_NEAR, report)


def _readable_sound(seen, original, folder, guard):
    """Copies AMR sound to a separate file and returns its path. Old phones put up to 50 frames into
    one packet; inside a video, ffmpeg decodes only the first.
    """
    if not seen.sound or not seen.sound.codec.startswith("amr"):
        return None
    path = os.path.join(folder, "sound.amr")
    inputs = convert.opened(original, seen.container)
    copy = ["-map", f"0:{seen.sound.index}", "-c", "copy", path]
    ffmpeg.run([*convert.FFMPEG, *inputs, *copy], guard)
    return path


def _original(store, plan, folder, guard):
    """Downloads the uploaded file, if it is unchanged. The file extension helps ffmpeg to recognise
    some formats.
    """
    ending = os.path.splitext(plan.key)[1].lower()
    path = os.path.join(
        folder, "original" + (ending if ending[1:].isalnum() and ending.isascii() else "")
    )
    if not store.download(plan.key, path, guard.check, bucket=plan.bucket, etag=plan.etag):
        raise BadVideo("The uploaded file was deleted or replaced before it was converted.")
    if plan.readable_bytes:
        os.truncate(path, plan.readable_bytes)
    return path


def _download(store, key, path, guard):
    if not store.download(key, path, guard.check):
        raise Interrupted(f"{key} is not on S3")


def _publish(store, guard, generation, frames, duration_s, sound):
    """Uploads all files that the task has made as the job's results."""
    guard.check_size()
    outputs = []
    for name in sorted(os.listdir(guard.made)):
        path, key = os.path.join(guard.made, name), f"results/{guard.job}/{name}"
        guard.check()
        fence.check(store, generation)
        digest = _sha256(path)
        content_type = CONTENT_TYPES[os.path.splitext(name)[1]]
        store.upload(key, path, content_type)
        outputs.append(
            {
                "name": name,
                "key": key,
                "bytes": os.path.getsize(path),
                "sha256": digest,
                "content_type": content_type,
            }
        )
    duration_s = round(duration_s, 6)
    return {
        "outputs": outputs,
        "video": {"frames": frames, "duration_s": duration_s} if frames else None,
        "audio": {"duration_s": duration_s} if sound else None,
    }
