"""Builds in the cell (docs/builds.md)."""

import hashlib
import importlib
import json
import os
import shutil
import time
from pathlib import Path

from ship import images
from ship.world import CACHE, OUTSIDE, REGISTRY, SERVERS, World, check, lacks, same, says, scenario

NOTES = Path(__file__).resolve().parents[2] / "examples/notes"
COMPOSE = "services:\n  app:\n    build: .\n    init: true\n    command: sleep 9999\n"
BUILD_JOB = "shop-covey-build"
# Buildah prints each instruction, so a step proves that it has run by printing what it has computed.
SLOW = "FROM base:lab\nRUN echo first-$((6 * 7))\nRUN echo second-$((6 * 7)); sleep {}\n"

FEATURES = f"""# syntax=docker/dockerfile:1
FROM {REGISTRY}/tools:1 AS tools
ARG COLOUR=none
RUN echo "$COLOUR" > /colour
FROM base:lab AS wanted
COPY --from=tools /colour /from-registry /out/
RUN <<END
echo one > /out/heredoc
echo two >> /out/heredoc
END
RUN --mount=type=secret,id=token sha256sum < /run/secrets/token > /out/token-hash
COPY . /context
RUN --mount=type=cache,target=/kept echo run >> /kept/runs && cp /kept/runs /out/runs
FROM base:lab AS unwanted
RUN false
"""
FEATURES_COMPOSE = """services:
  app:
    build: { context: ., target: wanted, args: { COLOUR: green }, secrets: [token] }
    init: true
    command: sleep 9999
secrets:
  token: { file: ../token }
"""

MOUNTS = """FROM base:lab AS make
COPY source /out/source
FROM base:lab AS context
RUN --mount=target=/src cp /src/source /context
FROM base:lab AS stage
RUN --mount=type=bind,from=make,source=/out,target=/in cp /in/source /stage
FROM base:lab
COPY --from=context /context /out/
COPY --from=stage /stage /out/
"""
MOUNTED_LINK = "FROM base:lab\nRUN --mount=type=bind,source=link,target=/in mkdir /out && cp /in /out/link\n"

HOG = """FROM base:lab
RUN echo hogging-$((6 * 7)); \\
    for n in 1 2 3 4 5 6 7 8; do timeout 40 sh -c 'while :; do :; done' & done; \\
    for n in 1 2 3; do timeout 40 sh -c "while :; do dd if=/dev/zero of=/fill$n bs=1M count=200 conv=fsync; done" 2> /dev/null & done; \\
    sleep 15; \\
    for n in 1 2; do timeout 25 sh -c 'while :; do tail /dev/zero; done' & done; \\
    wait; rm /fill?
"""
# It reads from the disk for each request.
SERVICE = """services:
  web:
    image: base:lab
    init: true
    command: httpd -f -p 80 -h /etc
    ports: ["8080:80"]
"""


def load_bases_of_notes(world):
    """Debian's packages stand in for Docker Hub. Python has the application's packages, so its pip only reports."""
    os.environ.setdefault("DEBIAN_ROOT", str(CACHE / "bookworm-systemd-1"))
    apps = importlib.import_module("apps.images")
    for name in ("postgres", "redis"):
        apps.save(name, world.cell.directory / "image.tar")
        world.cell.covey("image load image.tar")
    pip = images.tar({"usr/local/bin/pip": b"#!/bin/sh\necho pip has run\n"})
    layers = {"debian.tar": apps.layer("debian").read_bytes(), "python.tar": apps.package_layer("notes").read_bytes(), "pip.tar": pip}
    config = {
        "architecture": {"aarch64": "arm64"}.get(os.uname().machine, "amd64"),
        "os": "linux",
        "config": {"Env": [apps.PATH]},
        "history": [{"created": "2026-01-01T00:00:00Z", "created_by": name} for name in layers],
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}" for layer in layers.values()]},
    }
    manifest = [{"Config": "config.json", "RepoTags": ["python:3.12-slim"], "Layers": list(layers)}]
    world.load(images.tar({"manifest.json": json.dumps(manifest).encode(), "config.json": json.dumps(config).encode(), **layers}))


@scenario(hosts=3)
def readme_application(world):
    world.enable_builds()
    load_bases_of_notes(world)
    shutil.copytree(NOTES, world.cell.directory / "notes")
    world.write("notes", {".env": "DB_PASSWORD=db-password\nSECRET_KEY=secret-key\n"})
    says(world.covey("up --wait", "notes", timeout=600), r"building notes:1 in the cell.*pip has run")
    says(world.get("http://notes:8000/"), r'"title": "Notes"')

    before = world.containers()
    output = world.covey("up --wait", "notes", timeout=300)
    says(output, r"sending 0 of the build's files")
    lacks(output, "pip has run")
    same(world.containers(), before)

    world.write("notes", {"app/notes/urls.py": world.read("notes/app/notes/urls.py").replace('"title"', '"heading"')})
    output = world.covey("up --wait", "notes", timeout=300)
    says(output, r"sending 1 of the build's files.*Using cache")
    lacks(output, "pip has run", "fetching the base image")
    says(world.get("http://notes:8000/"), r'"heading": "Notes"')
    same({job for job, _, _ in before & world.containers()}, {"notes-db", "notes-cache"})


@scenario()
def dockerfile_features(world):
    world.enable_builds()
    world.start_registry()
    world.publish("tools", {"from-registry": b"registry\n"})
    token = "build-token-91c4"
    world.write(".", {"token": token})
    files = {".dockerignore": "*.log\n!kept.log\nprivate/\n", "a.log": "", "kept.log": "", "private/key": "", "source": "1", "old": ""}
    world.write("shop", {"compose.yaml": FEATURES_COMPOSE, "Dockerfile": FEATURES, **files})

    def inside(script):
        return world.covey(f"exec shop-app -- sh -c '{script}'").split()

    lacks(world.covey("up --wait", "shop"), token)
    same(inside("cd /out; cat colour from-registry heredoc runs"), ["green", "registry", "one", "two", "run"])
    same(inside("cat /out/token-hash")[0], hashlib.sha256(token.encode()).hexdigest())
    same(inside("ls /context"), ["Dockerfile", "compose.yaml", "kept.log", "old", "source"])
    same(inside(f"find / -xdev -type f | xargs grep -l {token}; true"), [])
    lacks(world.covey("image ls --json") + world.covey("show job:shop-app --json"), token)

    world.write("shop", {"source": "2", "old": None})
    world.covey("up --wait", "shop")
    same(inside("cat /out/runs /context/source"), ["run", "run", "2"])
    check("old" not in inside("ls /context"), "the deleted file to leave the context")


@scenario()
def mounted_files_are_never_stale(world: World) -> None:
    world.enable_builds()
    world.write("shop", {"compose.yaml": COMPOSE, "link": Path("source")})
    # The return to an earlier text finds the stage `make` in the cache.
    for dockerfile, texts in ((MOUNTS, ("one", "two", "one")), (MOUNTED_LINK, ("three", "four"))):
        for text in texts:
            world.write("shop", {"Dockerfile": dockerfile, "source": f"{text}\n"})
            world.covey("up --wait", "shop")
            same(set(world.covey("exec shop-app -- sh -c 'cat /out/*'").split()), {text})


@scenario()
def failed_and_interrupted_builds(world):
    world.enable_builds()
    world.write("shop", {"compose.yaml": COMPOSE, "Dockerfile": "FROM base:lab\nRUN echo broken-$((6 * 7)); exit 3\n"})
    says(world.refused("up --wait", "shop"), r"broken-42.*compose.yaml:3:5: cannot build the image .*RUN echo broken")
    same(world.jobs(), set())
    lacks(world.covey("events --json"), "The steps of a build")

    def start_slow_build(seconds):
        world.write("shop", {"Dockerfile": SLOW.format(seconds)})
        process = world.start("up --wait", "shop")
        world.until(lambda: "second-42" in world.sh("cat output"), "the slow step to begin")
        return process

    process = start_slow_build(15)
    world.covey(f"restart {BUILD_JOB}")
    output = world.finish(process)
    same(process.returncode, 0)
    says(output, "continues from its cache")
    same((output.count("first-42"), output.count("second-42")), (1, 2))

    before = world.containers()
    process = start_slow_build(9998)
    world.sh("kill -INT $(cat pid)")
    says(world.finish(process), "cancelled")
    check(process.returncode != 0, "a cancelled build to fail")
    world.until(lambda: world.jobs() == {"shop-app"}, "the build's job to go", timeout=15)
    same(world.containers(), before)


@scenario()
def building_needs_a_right(world):
    world.enable_builds()
    world.add_user("bob")
    world.write("shop", {"compose.yaml": COMPOSE, "Dockerfile": SLOW.format(0)})
    refusal = world.refused("up --wait", "shop", user="bob")
    lacks(refusal, "first-42")
    world.covey(says(refusal, r"covey (user grant bob build)")[1])
    says(world.covey("up --wait", "shop", user="bob"), "first-42")


@scenario(lab_options=["--memory", "1GiB", "--cpu", "2"])
def greedy_build(world):
    world.enable_builds()
    world.write("site", {"compose.yaml": SERVICE})
    world.covey("up --wait", "site")
    world.until(lambda: "root" in world.get("http://site:8080/passwd"), "the service to answer")
    before = world.containers()
    world.cell.spawn(f"exec {SERVERS} requests http://10.77.0.1:8080/passwd requests.log", OUTSIDE)

    world.write("shop", {"compose.yaml": COMPOSE, "Dockerfile": HOG})
    process = world.start("up", "shop")
    world.until(lambda: "hogging-42" in world.sh("cat output"), "the build to begin")
    # The build may finish, be killed, or be evicted and begin again.
    time.sleep(45)
    world.sh("kill -INT $(cat pid)", check=False)
    says(world.finish(process), r"(?i)killed|interrupted|out of memory")
    requests = world.read("requests.log").splitlines()
    same([line for line in requests if line != "ok"], [])
    check(len(requests) > 200, f"more than {len(requests)} requests")
    check(before <= world.containers(), "the service to keep its container")
