"""Faults below the level of a process. They need root and cgroup v2, and hit one instance."""

import contextlib
import ctypes
import fcntl
import os
import platform
import re
import socket
import struct
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from processes import Process, repeat

# A slow instance alternates between running and being frozen within this period.
PERIOD_S = 0.2
DISK_BYTES = 20 << 30

# These are from linux/bpf.h and linux/fs.h.
BPF_SYSCALL = {"x86_64": 321, "aarch64": 280}
BPF_PROG_LOAD = 5
BPF_PROG_ATTACH = 8
BPF_PROG_DETACH = 9
BPF_PROG_TYPE_CGROUP_SKB = 8
BPF_CGROUP_INET_EGRESS = 1
BPF_F_ALLOW_MULTI = 2
REMOTE_PORT_OFFSET = 132
FIFREEZE = 0xC0045877
FITHAW = 0xC0045878


def _run(*words: object) -> str:
    return subprocess.check_output([str(word) for word in words], text=True, timeout=60)


@contextlib.contextmanager
def _own_cgroup(init: Process) -> Iterator[Path]:
    """Moves an instance into a new control group below its own, and back at the end."""
    [mount, *_] = _run("findmnt", "--noheadings", "--types=cgroup2", "--output=TARGET").split()
    memberships = Path(f"/proc/{init.pid}/cgroup").read_text().splitlines()
    [current] = [line.removeprefix("0::/") for line in memberships if line.startswith("0::")]
    parent = Path(mount, current)
    group = Path(tempfile.mkdtemp(prefix="vp-nemesis-", dir=parent))

    def move(pids: list[int], destination: Path) -> None:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                (destination / "cgroup.procs").write_text(str(pid))

    try:
        # The second pass gets the children that were started during the first.
        for _ in range(2):
            move([process.pid for process in init.list_tree()], group)
        yield group
    finally:
        # A process that is exiting cannot be moved, and keeps the group busy for a moment.
        deadline = time.monotonic() + 30
        while group.exists() and time.monotonic() < deadline:
            move([int(pid) for pid in (group / "cgroup.procs").read_text().split()], parent)
            with contextlib.suppress(OSError):
                group.rmdir()


@contextlib.contextmanager
def slow_down(init: Process, share: float) -> Iterator[None]:
    """Lets all processes of an instance run for only this share of the time."""
    with _own_cgroup(init) as group:

        def freeze_briefly() -> None:
            (group / "cgroup.freeze").write_text("1")
            time.sleep(PERIOD_S * (1 - share))
            (group / "cgroup.freeze").write_text("0")

        with repeat(freeze_briefly, PERIOD_S * share):
            yield


def _call_bpf(command: int, attributes: bytes) -> int:
    libc = ctypes.CDLL(None, use_errno=True)
    result: int = libc.syscall(
        BPF_SYSCALL[platform.machine()], command, attributes, len(attributes)
    )
    if result < 0:
        raise OSError(ctypes.get_errno(), "the kernel has refused a BPF command")
    return result


def _load_port_filter(port: int) -> int:
    """Returns the descriptor of a program that lets a packet pass unless it goes to this port."""
    # Each instruction has an opcode, its two registers, an offset and a constant.
    instructions = [
        (0x61, 0x12, REMOTE_PORT_OFFSET, 0),  # r2 = packet.remote_port
        (0xB7, 0x00, 0, 1),  # r0 = pass
        (0x56, 0x02, 1, socket.htonl(port)),  # if r2 != port, skip one instruction
        (0xB7, 0x00, 0, 0),  # r0 = drop
        (0x95, 0x00, 0, 0),  # return r0
    ]
    encoded = b"".join(struct.pack("<BBhI", *instruction) for instruction in instructions)
    code = ctypes.create_string_buffer(encoded)
    license_name = ctypes.create_string_buffer(b"MIT")

    pointers = ctypes.addressof(code), ctypes.addressof(license_name)
    attributes = struct.pack("<IIQQ", BPF_PROG_TYPE_CGROUP_SKB, len(instructions), *pointers)
    return _call_bpf(BPF_PROG_LOAD, attributes)


@contextlib.contextmanager
def drop_packets(init: Process, port: int) -> Iterator[None]:
    """Drops everything that an instance sends to one TCP port."""
    with _own_cgroup(init) as group, contextlib.ExitStack() as descriptors:
        directory = os.open(group, os.O_DIRECTORY)
        descriptors.callback(os.close, directory)
        program = _load_port_filter(port)
        descriptors.callback(os.close, program)

        attributes = (directory, program, BPF_CGROUP_INET_EGRESS, BPF_F_ALLOW_MULTI)
        _call_bpf(BPF_PROG_ATTACH, struct.pack("<IIII", *attributes))
        descriptors.callback(_call_bpf, BPF_PROG_DETACH, struct.pack("<III", *attributes[:3]))

        _reset_connections(init, port)
        yield


def _reset_connections(init: Process, port: int) -> None:
    """Older sockets stay in their old control group, where no filter applies to them."""
    pids = {str(process.pid) for process in init.list_tree()}
    for line in _run("ss", "--no-header", "-tnp", "dport", "=", f":{port}").splitlines():
        if not pids.isdisjoint(re.findall(r"pid=(\d+)", line)):
            _, _, _, source, destination, *_ = line.split()
            _run("ss", "--kill", "-tn", "src", source, "dst", destination)


def _run_inside(init: Process, *command: str | Path) -> None:
    _run("nsenter", f"--target={init.pid}", "--mount", "--pid", *command)


@contextlib.contextmanager
def own_file_system(init: Process, directory: Path) -> Iterator[int]:
    """Mounts a copy of a directory over it, which only this instance sees and which ends with it.

    Yields a descriptor of the copy. A process with open files there must be restarted to use it.
    """
    inside = Path(f"/proc/{init.pid}/root{directory}")
    with tempfile.NamedTemporaryFile() as image:
        image.truncate(DISK_BYTES)
        _run("mkfs.ext4", "-q", "-O", "^has_journal", "-T", "largefile", "-d", inside, image.name)
        _run_inside(init, "mount", "--options=loop,noinit_itable", image.name, directory)

    descriptor = os.open(inside, os.O_DIRECTORY)
    try:
        os.rmdir("lost+found", dir_fd=descriptor)
        yield descriptor
    finally:
        os.close(descriptor)


def unmount(init: Process, directory: Path) -> None:
    """Removes the copy of `own_file_system`, unless it has ended with its instance."""
    try:
        _run_inside(init, "umount", "--lazy", directory)
    except subprocess.CalledProcessError:
        if init.arguments:
            raise


@contextlib.contextmanager
def hang_writes(init: Process, file_system: int) -> Iterator[None]:
    """Blocks every write until the instance is terminated, which could not end otherwise."""

    def thaw() -> None:
        # This fails if it is thawed already.
        with contextlib.suppress(OSError):
            fcntl.ioctl(file_system, FITHAW)

    def thaw_if_terminated() -> None:
        # An init that was killed loses its command line at once, and then waits for the others.
        if not init.arguments:
            thaw()

    fcntl.ioctl(file_system, FIFREEZE)
    try:
        with repeat(thaw_if_terminated, 0.2):
            yield
    finally:
        thaw()
