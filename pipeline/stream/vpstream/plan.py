"""Reads a job's plan.json, which ingest has written and checked."""

from dataclasses import dataclass
from fractions import Fraction

from . import source
from .errors import BadVideo

SHARED = "shared"


@dataclass(frozen=True)
class Part:
    """One video segment; times in seconds from the video's first frame."""

    name: str
    sha256: str
    frames: int
    start_s: float
    length_s: float
    last_frame_s: float


@dataclass(frozen=True)
class Limits:
    """The most work that the job may cause: `vp_jobs::plan::Limits`."""

    duration_s: int
    pixels: int
    output_bytes: int
    probe_s: int


@dataclass(frozen=True)
class Plan:
    """If the file is converted as a whole, `parts` is empty and `picture` is None. Then the worker
    examines the file.

    `delay_s`: time from the beginning of the file to the first frame. `warning`: a sentence for the
    user about the result. `readable_bytes`: ffmpeg must not see the rest of the file.
    """

    job: str
    bucket: str
    key: str
    etag: str
    container: str
    outputs: tuple
    parts: tuple
    picture: source.Picture | None
    delay_s: float
    warning: str | None
    limits: Limits
    readable_bytes: int | None

    @property
    def owner(self):
        return owner(self.key)


def owner(key):
    """The owner of an upload: the first part of its key (contracts.md §5). The same rule as
    `vp_jobs::keys::owner`.
    """
    first, slash, _ = key.partition("/")
    return first if slash and first else SHARED


def read(raw, job):
    """Raises BadVideo if the plan is not valid."""
    try:
        if raw["version"] != 1 or raw["job"] != job or not raw["recipe"]["outputs"]:
            raise ValueError("wrong version, wrong job or no outputs")
        parts, picture, delay_s = (), None, 0.0
        if raw["segments"]:
            video = raw["video"]
            base, start = Fraction(video["time_base"]), video["start_pts"]
            parts = tuple(_part(segment, base, start) for segment in raw["segments"])
            timing = source.Timing(
                Fraction(video["average_frame_rate"]),
                not video["variable"],
                video["frames"],
                video["duration_s"],
                parts[-1].last_frame_s,
            )
            picture, delay_s = source.picture(video["stream"], timing), video["delay_s"]
        upload = (raw["bucket"], str(raw["key"]), raw["etag"], raw["format"])
        outputs, limits = tuple(raw["recipe"]["outputs"]), Limits(**raw["limits"])
        checks = (raw["warning"], limits, raw.get("readable_bytes"))
        return Plan(job, *upload, outputs, parts, picture, delay_s, *checks)
    except (KeyError, TypeError, ValueError, ZeroDivisionError, AttributeError) as error:
        raise BadVideo(f"The job's plan cannot be used: {error!r}.") from error


def _part(segment, base, start):
    first, last, end = (segment[name] for name in ("first_pts", "last_pts", "end_pts"))
    times = [float((stamp - start) * base) for stamp in (first, last, end)]
    return Part(
        f"{segment['index']:05d}",
        segment["sha256"],
        segment["frames"],
        times[0],
        times[2] - times[0],
        times[2] - times[1],
    )
