"""A loopback network 127.N.0.0/16 for a Python test binary: the same locks as src/network.rs."""

import fcntl
import pathlib
import tempfile

FIRST, LAST = 60, 254


class Network:
    """A network that no other test uses, for as long as this object or its process lives."""

    def __init__(self):
        for self.number in range(FIRST, LAST + 1):
            path = pathlib.Path(tempfile.gettempdir()) / f"vp-test-network-{self.number}.lock"
            try:
                self._lock = open(path, "a")
            except PermissionError:  # another user has run tests
                continue
            try:
                fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError:
                self._lock.close()
                continue
            if not _has_listener(self.number):
                return
            self._lock.close()
        raise RuntimeError("no test network is free")


def _has_listener(number: int) -> bool:
    """Whether a process, perhaps of a test that was killed, listens in the network."""
    sockets = [line.split() for line in pathlib.Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return any(
        one[3] == "0A" and one[1].split(":")[0].endswith(f"{number:02X}7F") for one in sockets
    )
