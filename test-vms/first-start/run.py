#!/usr/bin/env python3
"""Starts PostgreSQL, MariaDB and RabbitMQ on a new volume again and again, each with a client that waits for the health check and tries once.

The three run side by side, each on a lab of its own. $ROUNDS is the number of PostgreSQL's starts, and the others get a quarter. Needs root.
"""

import argparse
import math
import os
import shutil
import sys
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
TEST_VMS = HERE.parent
CACHE = Path(os.environ.get("COVEY_CACHE") or Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "covey")
sys.dont_write_bytecode = True
sys.path[:1] = [str(TEST_VMS / "advice"), str(TEST_VMS)]
os.environ.setdefault("TIMEOUT_S", "240")
os.environ.setdefault("DEBIAN_ROOT", str(CACHE / "bookworm-systemd-1"))

import run as runner
from apps import images
from catalogue import Entry
from cell import Cell, Failure

ROUNDS = int(os.environ.get("ROUNDS") or 20)
# Each is the name of a recipe in apps/images.py, and of a Compose file in this folder.
SERVERS = {"postgres": ROUNDS, "mariadb": math.ceil(ROUNDS / 4), "rabbitmq": math.ceil(ROUNDS / 4)}


def only_task(cell: Cell, job: str) -> dict:
    [task] = cell.json(f"task ls {job}")["items"]
    return task


def start_once(cell: Cell) -> None:
    """Fails unless the server and the client both succeed at their first attempt."""
    cell.covey("up --wait --timeout 3m")
    cell.until(lambda: only_task(cell, "app-client")["state"] in ("succeeded", "failed"), "the client to end")
    for job, state in {"app-server": "running", "app-client": "succeeded"}.items():
        task = only_task(cell, job)
        if task["state"] != state or task["restarts"]:
            raise Failure(f"{job} is {task['state']} after {task['restarts']} restarts")
    if "served" not in cell.covey("logs app-client"):
        raise Failure("the client has not reached the server")


def remove_with_volume(cell: Cell) -> None:
    cell.covey("down --volumes --yes")
    cell.until(lambda: not cell.json("volume ls")["items"], "the volume to be deleted")


def scenario(server: str) -> Entry:
    def first_starts(cell: Cell) -> None:
        images.save(server, cell.directory / "image.tar")
        cell.sh("covey image load image.tar && rm image.tar")
        shutil.copy(HERE / f"{server}.yaml", cell.directory / "compose.yaml")
        shutil.copy(HERE / "init.sql", cell.directory)
        rounds = SERVERS[server]
        failed = 0
        for number in range(1, rounds + 1):
            cell.transcript.clear()
            begun = time.monotonic()
            try:
                start_once(cell)
                print(f"{server} {number}/{rounds}: started in {time.monotonic() - begun:.0f} s", flush=True)
            except Failure as failure:
                failed += 1
                # The times show whether the check came early, or the machine was so slow that Docker's would have failed too.
                details = cell.sh("covey report events app-server | tail -n 4; covey logs --timestamps app-server | head -n 60", check=False)
                print(f"{server} {number}/{rounds}: {failure}\n{details}", flush=True)
            remove_with_volume(cell)
        if failed:
            # Each failure is already printed.
            cell.transcript.clear()
            raise Failure(f"{failed} of {rounds} first starts failed")

    return Entry(server, cause="", fix="", function=first_starts)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("servers", nargs="*", metavar="SERVER", help=f"one of {', '.join(SERVERS)}; default: all")
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--lab-binary", type=Path, help="default: covey-lab beside the binary")
    parser.add_argument("--verbose", "-v", action="store_true", help="also print the last commands of servers that pass")
    options = parser.parse_args()
    if unknown := set(options.servers) - set(SERVERS):
        parser.error(f"no server is named {', '.join(unknown)}")
    servers = options.servers or list(SERVERS)
    options.binary = options.binary.resolve()
    options.lab_binary = (options.lab_binary or options.binary.with_name("covey-lab")).resolve()
    options.jobs = len(servers)

    # Installing packages beside a starting server would slow that server down.
    for server in servers:
        images.package_layer(server)
    runner.on_stop_signals(runner.stop)
    if failed := runner.run_all([scenario(server) for server in servers], options):
        sys.exit(f"first starts failed: {', '.join(entry.kind for entry in failed)}")
    print("all first starts succeeded")


if __name__ == "__main__":
    main()
