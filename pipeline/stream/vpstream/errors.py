"""The ways a task can fail. The driver reacts differently to each."""


class BadVideo(Exception):
    """The video cannot be converted this way. The user sees the text."""


class Crashed(Exception):
    """ffmpeg crashed. Most likely the video is the cause, so there is one retry."""


class Exhausted(Exception):
    """ffmpeg was killed, or the machine lacks memory or disk space. There are a few retries."""


class Interrupted(Exception):
    """S3 or a worker failed. The task is retried until it succeeds."""


class Cancelled(Exception):
    """The user has cancelled the job, so the task ends."""


class Fenced(Exception):
    """A driver with a higher generation exists, so this one must not publish any more."""
