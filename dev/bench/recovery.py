"""Measures how much longer a video takes after a fault, and what an idle cluster costs."""

import json
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from common import HERE, SAMPLES, note, timed, until
from region import SMALL, Region, start
from results import Figure

VIDEO = SAMPLES / "clip-30s.mp4"
UNDISTURBED = "the same without a fault"
# A node is not ready after 50 s, and its pods tolerate that for 300 s.
KUBERNETES_DEFAULT_S = 350
# The JVMs still compile for a while after the cluster has become healthy.
SETTLE_S = 30
IDLE_S = 60


def time_video(region: Region, *drill_options: str) -> float:
    """Returns the duration of a job. With options, a drill begins after its first chunk."""
    region.settle()
    job = region.submit(VIDEO)
    if drill_options:
        until("a chunk is done", lambda: "1" in region.record(job, "result").get("chunks", ""), 120)
        subprocess.check_output([*region.vpctl, "drill", *drill_options])

    duration_s = region.finish(job)
    note(f"{' '.join(drill_options) or 'no fault'}: {duration_s:.1f} s")
    return duration_s


def measure_processes() -> list[Figure]:
    drills = {
        "The only worker is terminated": ["--role", "spark-worker"],
        "The driver's instance dies silently": ["--role", "driver", "--silent"],
    }
    with start(*SMALL) as region:
        region.transcode_clip()
        undisturbed_s = time_video(region)
        return [
            Figure(title, "s", time_video(region, *options), UNDISTURBED, undisturbed_s)
            for title, options in drills.items()
        ]


def measure_gray_faults() -> list[Figure]:
    """The end-to-end fault test has the code that injects these."""
    command = [HERE / "tests/nemesis/run", "--bench"]
    nemesis = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    if nemesis.returncode != 0:
        sys.exit(f"{nemesis.stdout}bench: the end-to-end fault test has failed")
    return [Figure(*fields) for fields in json.loads(nemesis.stdout)]


def measure_idle_cores() -> float:
    times = timed(time.sleep, IDLE_S)
    return times.cpu_s / times.wall_s


def time_web_pod(region: Region) -> float:
    """Returns the seconds from the termination of a web pod's instance until another is ready."""

    def list_ready_pods() -> dict[str, str]:
        pods = [pod for pod in region.json("status")["pods"] if pod["service"] == "web"]
        return {pod["name"]: pod["instance"] for pod in pods if pod["healthy"]}

    region.settle()
    old_pods = list_ready_pods()
    with ThreadPoolExecutor() as pool:
        begun = time.monotonic()
        pool.submit(region.run, "drill", min(old_pods.values()))
        until("a new pod is ready", lambda: list_ready_pods().keys() - old_pods, 600, every_s=1)
        return time.monotonic() - begun


def measure_machines() -> list[Figure]:
    host_cores = measure_idle_cores()
    with start("--instances", "machines", "--workers", "1") as region:
        time.sleep(SETTLE_S)
        idle_cores = measure_idle_cores()

        region.transcode_clip()
        undisturbed_s = time_video(region)
        driver_s = time_video(region, "--role", "driver")
        pod_s = time_web_pod(region)

    driver = "On machines, the driver's instance is terminated"
    pod = "On machines, from a termination until the web pod is replaced"
    return [
        Figure(driver, "s", driver_s, UNDISTURBED, undisturbed_s),
        Figure(pod, "s", pod_s, "Kubernetes' default timeouts", KUBERNETES_DEFAULT_S),
        Figure("Seven idle machines: CPU", "cores", idle_cores, "the idle host", host_cores),
    ]
