"""Measures the cluster itself: idle daemons, recovery and scaling."""

import collections
import concurrent.futures
import contextlib
import os
import pathlib
import statistics
import subprocess
import sys
import time

from chart import Sample, chart
from common import COMPONENTS, HERE, SAMPLES, row, spread, table
from region import RELEASE_AGENT, Region, has_workers, healthy_workers, start, workers

BURST = 20
# Prints when the workers' Auto Scaling group is asked for more than one instance.
WATCH_CAPACITY = """
import boto3, time
describe = boto3.client("autoscaling").describe_auto_scaling_groups
def capacity():
    (group,) = describe(AutoScalingGroupNames=["bench-workers"])["AutoScalingGroups"]
    return group["DesiredCapacity"]
print(capacity(), flush=True)
until = time.monotonic() + 120
while capacity() == 1:
    assert time.monotonic() < until, "no capacity was requested"
    time.sleep(0.1)
print(time.time())
"""
ROLES = ("zookeeper", "kafka", "spark-master", "spark-worker", "driver")
MOMENTS = ("detected_ms", "fenced_ms", "placed_ms", "healthy_ms")
ENCODER = "ffmpeg -nostdin -v error -f lavfi -i testsrc2=s=1280x720:r=200 -c:v libx264 -f null -"
# Two programs that only compute, and two that compute and move memory.
LOAD = (["yes"], ["yes"], ENCODER.split(), ENCODER.split())
LOSSES = {"node_lost", "node_fenced", "slot_unassigned"}


def at_rest(binaries: list[str]) -> None:
    """Memory and CPU time of idle daemons. `binaries`: the names of their binaries."""

    def used_s(process: pathlib.Path) -> float:
        fields = (process / "stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def runs(process: pathlib.Path, program: str) -> bool:
        """Whether the process is this daemon, and not one of the agent's watchdogs."""
        with contextlib.suppress(OSError):
            words = (process / "cmdline").read_bytes().split(b"\0")
            return os.path.basename(words[0]) == program.encode() and words[1] not in (
                b"watchdog",
                b"role-watchdog",
                b"reaper",
            )
        return False

    processes = {
        name: [one for one in pathlib.Path("/proc").glob("[0-9]*") if runs(one, name)]
        for name in binaries
    }
    before = {process: used_s(process) for found in processes.values() for process in found}
    time.sleep(60)
    table("idle", "memory, largest process", "CPU, median")
    for name, found in processes.items():
        pages = max(int((process / "statm").read_text().split()[1]) for process in found)
        share = statistics.median((used_s(process) - before[process]) / 60 for process in found)
        row(name, f"{pages * os.sysconf('SC_PAGE_SIZE') / 1e6:.1f} MB", f"{share:.2%} of a core")


def agent(_: Region) -> None:
    at_rest(["vp-agent"])
    print(f"\nSize of the program: {RELEASE_AGENT.stat().st_size / 1e6:.1f} MB")


def drill_with_pods(region: Region, role: str) -> tuple[dict, dict[str, float]]:
    """Returns the drill's report, and each moved pod's time from the proof until it is ready."""
    before = region.json("status")
    old = {pod["name"] for pod in before["pods"]}
    ready: dict[str, float] = {}
    with concurrent.futures.ThreadPoolExecutor() as pool:
        drill = pool.submit(region.json, "drill", "--role", role)
        while concurrent.futures.wait([drill], timeout=0.5).not_done:
            for pod in region.json("status")["pods"]:
                if pod["healthy"] and pod["name"] not in old:
                    ready.setdefault(pod["service"], time.time() * 1000)
    proof = next(
        event for event in region.events(before["revision"]) if event["kind"] == "node_fenced"
    )
    return drill.result(), {service: at - proof["unix_ms"] for service, at in ready.items()}


def boot_ms(region: Region, count: int) -> float:
    """Adds a worker, so that there are `count`. Returns the time from power-on until it joined."""
    revision = region.json("status")["revision"]
    region.json("scale", "workers", str(count))
    for _ in range(60):
        for event in region.events(revision):
            if event["kind"] == "node_joined":
                return (
                    event["unix_ms"]
                    - (region.state / "instances" / event["subject"] / "machine.json")
                    .stat()
                    .st_mtime
                    * 1000
                )
        time.sleep(1)
    sys.exit("bench: a new machine has not joined after 60 s")


def machines(turns: int) -> None:
    """With instances that are machines: idle daemons, recovery of roles and pods, and the boot."""
    slots, pods = collections.defaultdict(list), collections.defaultdict(list)
    with start("--instances", "machines", "--workers", "1") as region:
        at_rest(["vp-agent", "kubelet", "containerd"])
        for role in (
            "driver",
            "kube-apiserver",
            "kube-controller-manager",
            "kube-addons",
            "spark-master",
            "kube-scheduler",
        ):
            report, ready = drill_with_pods(region, role)
            for slot in report["slots"]:
                slots[slot["slot"].rsplit("-", 1)[0]].append(slot)
            for service, ms in ready.items():
                pods[service].append(ms)
            region.settle()
        boots = [boot_ms(region, 2 + turn) for turn in range(turns)]
    table("role", "from termination until placed", "until healthy", "kills")
    for role, moves in sorted(slots.items()):
        row(
            role,
            *(spread([move[moment] for move in moves]) for moment in ("placed_ms", "healthy_ms")),
            len(moves),
        )
    table("pod", "from the proof until ready", "kills")
    for service, times in sorted(pods.items()):
        row(service, spread(times), len(times))
    print(
        "\nBy default Kubernetes replaces a pod after 350 s: 50 s until its node is not ready, "
        "then 300 s."
    )
    print(f"From power-on until the agent has joined: {spread(boots)}")


def request_ms(region: Region) -> float:
    """From the plan of a video until Auto Scaling has the request for more workers."""
    region.scale_workers(1, 4)
    command = [COMPONENTS / "moto/bin/python", "-c", WATCH_CAPACITY]
    with subprocess.Popen(command, env=region.json("dev", "env"), stdout=subprocess.PIPE) as watch:
        watch.stdout.readline()
        (job,) = region.json("submit", str(SAMPLES / "clip-90s.mp4"), "--wait")
        requested = float(watch.stdout.readline())
    plan = region.results / "jobs" / job["job"] / "plan.json"
    return (requested - plan.stat().st_mtime) * 1000


def record(region: Region, submit: concurrent.futures.Future) -> tuple[list[Sample], dict]:
    """Follows a burst until one worker is left. Also returns when each worker began to work."""
    begun, samples, first_task_ms = time.monotonic(), [], {}
    while time.monotonic() - begun < 900:
        status = region.json("status")
        group = workers(status)
        work_s = group["demand"] and group["demand"]["work_s"]
        at_s = time.monotonic() - begun
        samples.append(Sample(at_s, work_s, group["size"], healthy_workers(status)))
        driver = next(slot for slot in status["slots"] if slot["role"] == "driver")
        for entry in filter(None, driver["facts"].get("busy", "").split(",")):
            first_task_ms.setdefault(entry.split("=")[0], time.time() * 1000)
        if submit.done() and has_workers(status, 1):
            return [*samples, samples[-1]._replace(at_s=at_s + 5)], first_task_ms
        time.sleep(0.5)
    sys.exit("bench: the burst has not ended after 15 minutes")


def scaling(region: Region, turns: int) -> bool:
    """True if a burst of videos repeats no task and has the results of a fixed cluster."""

    def transcode(count: int) -> list[dict[str, str]]:
        jobs = region.json("submit", *[str(SAMPLES / "clip-10s.mp4")] * count, "--wait")
        return [{one["name"]: one["sha256"] for one in job["outputs"]} for job in jobs]

    (fixed,) = transcode(1)
    requests = [request_ms(region) for _ in range(turns)]
    region.scale_workers(1, 4)
    before = region.json("status")
    driver = next(slot["instance"] for slot in before["slots"] if slot["role"] == "driver")
    with open(region.state / "instances" / driver / "root/slots/driver-1/log/driver-1.log") as log:
        log.read()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            burst = pool.submit(transcode, BURST)
            samples, first_task_ms = record(region, burst)
        # Spark repeats a task without telling the driver, so the lines of both count.
        lines = log.readlines()
        repeated = sum("task failed" in line for line in lines)
    joins = [event for event in region.events(before["revision"]) if event["kind"] == "node_joined"]
    joined_ms = {event["fields"]["address"]: event["unix_ms"] for event in joins}
    starts = [first_task_ms[at] - ms for at, ms in joined_ms.items() if at in first_task_ms]
    equal = burst.result().count(fixed) if fixed else 0
    table("scaling", "measured", "target")
    row("a video is planned → capacity is requested", spread(requests), "≤ 3 s")
    row("a new worker has joined → its first task runs", spread(starts), "≤ 20 s")
    sizes = f"1 → {max(one.ready for one in samples)} → 1 workers in {samples[-1].at_s:.0f} s"
    row(f"a burst of {BURST} videos", sizes, "1 → 4 → 1")
    row("new workers that ran tasks", f"{len(starts)} of {len(joined_ms)}", "all")
    row("tasks interrupted or repeated", repeated, 0)
    row("slow tasks that got a copy", sum("task duplicated" in line for line in lines), "")
    row("results with the bytes of a fixed cluster", equal, BURST)
    (HERE / "docs/images/scaling.svg").write_text(chart(samples))
    region.scale_workers(2, 2)
    return repeated == 0 and equal == BURST


def saturation(region: Region) -> bool:
    """Keeps both cores busy for five minutes. True if no node was lost and no slot moved."""
    before = region.json("status")
    binaries = [
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
        for command in LOAD
    ]
    try:
        time.sleep(300)
    finally:
        for program in binaries:
            program.kill()
    losses = [event for event in region.events(before["revision"]) if event["kind"] in LOSSES]
    table("both cores busy for 5 minutes", "measured")
    row("nodes lost, slots moved", losses or "none")
    return not losses


def drills(region: Region) -> None:
    """Terminates an instance of each role, through EC2 and without notice, then the leader's."""
    table(
        "terminated instance with",
        "how",
        *(moment.removesuffix("_ms") + ", ms" for moment in MOMENTS),
    )
    for how in ([], ["--silent"]):
        for role in ROLES:
            region.settle()
            report = region.json("drill", "--role", role, *how)
            row(
                role,
                "without notice" if how else "EC2",
                *(report.get(moment) for moment in MOMENTS),
            )
    region.settle()
    report = region.json(
        "drill", "--coordinator", str(region.json("status")["leader"]), "--timeout", "20"
    )
    print(f"\nThe leader's instance terminated: another one led after {report.get('led_ms')} ms.")
