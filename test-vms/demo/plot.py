"""plot.py FILE: measures batch tasks beside a service on one lab host, and draws their memory as an SVG. `make plot` runs this."""

import json
import os
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

LAB = [os.path.join(os.path.dirname(os.environ["COVEY"]), "covey-lab"), "--name", f"plot-{os.getpid()}"]
NODE_MIB = 2048
REQUEST_MIB = 1700
DURATION_S = 180
SAMPLE_INTERVAL_S = 1

# A node normally observes a new task for five minutes, and predicts a day ahead.
AGENT = 'estimate = { hold = "10s", horizon = "600s" }'
# `dd` keeps its buffer for as long as `sleep` does not read it.
JOB = """name = "{name}"
{keys}
[task]
image = "file:///bin/busybox"
command = ["/busybox", "sh", "-c", "use() {{ /busybox dd if=/dev/zero bs=$$1M count=1 | /busybox sleep 999 & }}; {script}; wait"]
cpu = "20m"
memory = "{mib}MiB"
grace = "0s"
"""
GROWTH = "use 300; /busybox sleep 100; for step in $$(/busybox seq 22); do use 50; /busybox sleep 2; done"
SERVICE = JOB.format(name="service", keys='band = "production"', script=GROWTH, mib=REQUEST_MIB)
BATCH = JOB.format(name="batch", keys='kind = "batch"\ncount = 30', script="use 90", mib=100)

LEFT_PX = 70
WIDTH_PX = 700
BOTTOM_PX = 300
HEIGHT_PX = 250


@dataclass
class Sample:
    seconds: float
    service_mib: float
    batch_mib: float


def covey(*args):
    return subprocess.run([*LAB, "exec", "h1", "--", "covey", *args], check=True, stdout=subprocess.PIPE).stdout


def used_mib(tasks, job):
    running = [task for task in tasks if task["job"] == job and task["state"] == "running"]
    return sum(task["usage"].get("memory_bytes", 0) for task in running) / 2**20


def measure(directory):
    for name, text in {"agent": AGENT, "service": SERVICE, "batch": BATCH}.items():
        (directory / f"{name}.toml").write_text(text)
    subprocess.run([*LAB, "up", "--hosts", "1", "--memory", f"{NODE_MIB}MiB", "--config", directory / "agent.toml"], check=True)
    covey("run", directory / "service.toml", "--wait", "--timeout", "1m")
    covey("run", directory / "batch.toml")
    begun = time.monotonic()
    samples = []
    while (seconds := time.monotonic() - begun) < DURATION_S:
        tasks = json.loads(covey("task", "ls", "--json"))["items"]
        if any(task["restarts"] or task["oom_kills"] for task in tasks if task["job"] == "service"):
            sys.exit("the batch tasks have harmed the service")
        samples.append(Sample(seconds, used_mib(tasks, "service"), used_mib(tasks, "batch")))
        time.sleep(SAMPLE_INTERVAL_S)
    return samples


def x(seconds):
    return round(LEFT_PX + seconds / DURATION_S * WIDTH_PX, 1)


def y(mib):
    return round(BOTTOM_PX - mib / NODE_MIB * HEIGHT_PX, 1)


def area(samples, height, colour):
    points = " ".join(f"{x(sample.seconds)},{y(height(sample))}" for sample in samples)
    return f'<polygon points="{x(0)},{y(0)} {points} {x(samples[-1].seconds)},{y(0)}" fill="{colour}"/>'


def label(x_px, y_px, text, anchor="middle"):
    return f'<text x="{x_px}" y="{y_px}" text-anchor="{anchor}">{text}</text>'


def draw(samples):
    yield '<svg xmlns="http://www.w3.org/2000/svg" width="800" height="335" viewBox="0 0 800 335" font-family="sans-serif" font-size="14" fill="#1f2933">'
    yield '<rect width="800" height="335" rx="8" fill="#fff"/>'
    yield area(samples, lambda sample: sample.service_mib + sample.batch_mib, "#f9cf8f")
    yield area(samples, lambda sample: sample.service_mib, "#9cc3ee")
    yield f'<path d="M{x(0)} {y(NODE_MIB)}V{y(0)}H{x(DURATION_S)}" fill="none" stroke="#7b8794"/>'
    yield f'<path d="M{x(0)} {y(REQUEST_MIB)}H{x(DURATION_S)}" stroke="#1d5fa8" stroke-dasharray="6 4"/>'
    yield label(LEFT_PX, 28, "Memory in use on a machine with 2 GiB", "start")
    yield label(LEFT_PX + 8, y(REQUEST_MIB) - 7, "requested by the service", "start")
    yield label(x(78), y(750), "used by batch tasks")
    yield label(x(78), y(110), "used by the service")
    for gib in range(NODE_MIB // 1024 + 1):
        yield label(LEFT_PX - 8, y(gib * 1024) + 5, f"{gib} GiB", "end")
    for minute in range(DURATION_S // 60 + 1):
        yield label(x(minute * 60), BOTTOM_PX + 22, f"{minute} min")
    yield "</svg>\n"


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        try:
            Path(sys.argv[1]).write_text("\n".join(draw(measure(Path(scratch)))))
        finally:
            subprocess.run([*LAB, "down"], check=True)
