"""The errors that end a pass of the driver."""


class Interrupted(Exception):
    """S3 or Kafka has failed. The caller tries again."""


class Fenced(Exception):
    """A driver with a higher generation exists, so this one must not publish any more."""
