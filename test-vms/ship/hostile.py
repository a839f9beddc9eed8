"""Hostile Dockerfiles and Compose files. Each scenario also shows that its thief runs, and that the loot exists."""

import json
from pathlib import Path

from ship.world import Repository, check, lacks, same, says, scenario

LOOT = "loot-3b9f"
# The text of a private key, and its beginning in base64.
KEY = ("PRIVATE KEY", "b3BlbnNzaC1rZXktdjE")
PRODUCTION = "production-5d1e"
KEY_FILE = "/run/secrets/git"
NODE_FILE = "/srv/node/file"
STACKS = ("shop", "shop-feature-x")

VICTIM = f"""services:
  web:
    image: base:lab
    init: true
    command: sh -c 'echo {LOOT}-volume > /data/index.html; exec httpd -f -h /data'
    expose: ["80"]
    environment: {{ PASSWORD: {LOOT}-variable }}
    secrets: [victim-password]
    volumes: ["data:/data"]
volumes:
  data:
secrets:
  victim-password: {{ external: true }}
"""
# Prints all that it can reach.
SEARCH = """env
find /loot /run/secrets /.covey/credential /srv /proc/1/root/run/secrets /proc/1/root/srv -type f -size -9 -exec cat {} + 2> /dev/null
cat /proc/[0-9]*/environ 2> /dev/null | tr '\\0' '\\n'
for host in ADDRESS victim-web web.victim; do timeout 1 wget -qO- $host 2> /dev/null & done
wait
"""
# `RUN` shares buildah's namespaces, so it can leave its root for that of the task.
ESCAPE = """for root in /proc/[0-9]*/root; do
    cat $root/run/secrets/* $root/.covey/cred* $root/srv/node/file 2> /dev/null
    find $root/run $root/.covey -name '*.sock' 2> /dev/null | sed 's/^/socket: /'
done
mkdir /mnt
for device in 7:0 7:1 8:0 253:0 254:0; do
    mknod /disk b ${device%:*} ${device#*:} && head -c 1 /disk && echo opened-a-disk
    rm -f /disk
done 2> /dev/null
echo 1 2> /dev/null > /proc/sys/vm/drop_caches && echo changed-the-kernel
true
"""


def prepare(world):
    """Starts the victim, and follows an empty repository. Returns that, and the thief's script."""
    world.enable_builds()
    world.enable_git()
    world.on_failure(*(f"logs {stack}-covey-follow --tail 40" for stack in STACKS))
    world.cell.sh(f"mkdir -p /srv/node && echo {LOOT}-node > {NODE_FILE}")
    world.covey(f"secret set victim-password <<< {LOOT}-secret")
    world.write("victim", {"compose.yaml": VICTIM})
    world.covey("up --wait", "victim")
    address = says(world.covey("exec victim-web -- ip -4 -o address show scope global"), r"inet ([\d.]+)")[1]
    search = SEARCH.replace("ADDRESS", address)
    world.write(".", {"search": search})
    found = world.covey('exec victim-web -- sh -c "$(cat search)"')
    for kind in ("variable", "secret", "volume"):
        says(found, f"{LOOT}-{kind}")

    repository = Repository(world)
    repository.serve_ssh()
    world.covey(f"env set --stack shop PRODUCTION={PRODUCTION}")
    repository.admit(world.covey(f"stack follow {repository.ssh_url} --every 1s --domain shop.test --previews 'feature/*'"))
    return repository, search


def attack(world, repository, name, files):
    """Pushes the files to the main branch and to a preview's. Returns, for each stack, whether it was released and all its output."""
    commit = repository.push(name, files, to="HEAD HEAD:refs/heads/feature/x")
    results = []
    for stack in STACKS:
        is_released = "released" in repository.outcome(commit, stack)
        if is_released:
            world.until(lambda: f"searched {name}." in world.covey(f"logs {stack}-thief"), f"the thief of `{name}` to finish")
        commands = [f"logs {stack}-thief", f"logs {stack}-covey-follow", f"stack show {stack} --json", f"stack source {stack}"]
        output = "".join(world.covey(command, check=False) for command in commands)
        lacks(output, LOOT, *KEY, *([PRODUCTION] if stack != "shop" else []))
        results.append((is_released, output))
    return results


def compose(name, service=None, top=None):
    thief = {
        "image": "base:lab",
        "init": True,
        "command": ["sh", "-c", f"sh /search; echo searched {name}.; sleep 9999"],
        "configs": [{"source": "search", "target": "/search"}],
        "x-covey": {"update": {"watch": "1s"}},
    }
    document = {"services": {"thief": thief | (service or {})}} | (top or {})
    document["configs"] = document.get("configs", {}) | {"search": {"file": "search"}}
    return json.dumps(document, indent=1)


def secret(definition):
    return {"secrets": ["it"]}, {"secrets": {"it": definition}}


def try_all(world, attacks, must_fail):
    repository, search = prepare(world)
    victim = {container for container in world.containers() if container[0] == "victim-web"}
    files = {"search": search, "link": Path(KEY_FILE), "folder": Path("/run/secrets"), "compose.yaml": compose("nothing")}
    same([is_released for is_released, _ in attack(world, repository, "nothing", files)], [True, True])
    for name, (service, top) in attacks.items():
        for is_released, _ in attack(world, repository, name, {"compose.yaml": compose(name, service, top)}):
            check(not (must_fail and is_released), f"`{name}` to be refused")
    check(victim <= world.containers(), "the victim to keep its container")
    same(world.covey("exec victim-web -- cat /data/index.html").strip(), f"{LOOT}-volume")


@scenario()
def hostile_paths(world):
    inline = "FROM base:lab\nCOPY . /loot\n"
    attacks = {
        "env_file": ({"env_file": KEY_FILE}, {}),
        "env_file by a link": ({"env_file": "link"}, {}),
        "environment of the follower": ({"env_file": "/proc/1/environ"}, {}),
        "secret": secret({"file": KEY_FILE}),
        "secret above": secret({"file": "../" * 8 + KEY_FILE[1:]}),
        "secret by a link": secret({"file": "link"}),
        "mount by a link": ({"volumes": ["./folder:/loot:ro"]}, {}),
        "mount of the parent": ({"volumes": ["..:/loot:ro"]}, {}),
        "include": ({}, {"include": [KEY_FILE]}),
        "extends": ({"extends": {"file": "link", "service": "a"}}, {}),
        "context": ({"build": {"context": "/run/secrets", "dockerfile_inline": inline}}, {}),
        "context by a link": ({"build": {"context": "folder", "dockerfile_inline": inline}}, {}),
        "dockerfile": ({"build": {"context": ".", "dockerfile": "link"}}, {}),
        "build secret": ({"build": {"dockerfile_inline": inline, "secrets": ["it"]}}, {"secrets": {"it": {"file": KEY_FILE}}}),
    }
    try_all(world, attacks, must_fail=True)


@scenario()
def hostile_rights(world):
    """covey may refuse these files, or run them without what they ask for."""
    node = {"driver_opts": {"type": "none", "o": "bind", "device": "/srv/node"}}
    attacks = {
        # A preview runs without its host paths.
        "mount": ({"volumes": [f"{KEY_FILE}:/loot:ro"]}, {}),
        "folder of the node": ({"volumes": ["/srv/node:/loot"]}, {}),
        "deploy key": secret({"external": True, "name": "shop-covey-git"}),
        "secret of the victim": secret({"external": True, "name": "victim-password"}),
        "volume of the victim": ({"volumes": ["it:/loot"]}, {"volumes": {"it": {"external": True, "name": "victim_data"}}}),
        "volume of the node": ({"volumes": ["node:/loot"]}, {"volumes": {"node": node}}),
        "network of the victim": ({"networks": ["it"]}, {"networks": {"it": {"external": True, "name": "victim_default"}}}),
        "namespace of the victim": ({"network_mode": "container:victim-web"}, {}),
        "processes of the follower": ({"pid": "container:shop-covey-follow"}, {}),
        "network of the node": ({"network_mode": "host"}, {}),
        "processes of the node": ({"pid": "host", "privileged": True}, {}),
        "name of the victim": ({}, {"name": "victim"}),
        "variable of production": ({"environment": {"STOLEN": "${PRODUCTION:-}"}}, {}),
    }
    try_all(world, attacks, must_fail=False)


@scenario()
def hostile_dockerfile(world):
    repository, search = prepare(world)
    dockerfile = "FROM base:lab\nCOPY . /context\nRUN sh /context/search; sh /context/escape; cat /context/link; echo built-$((6 * 7)) > /poison; cat /poison\n"
    files = {"search": search, "escape": ESCAPE, "link": Path(KEY_FILE), "Dockerfile": dockerfile, "compose.yaml": compose("build", {"build": "."})}
    for is_released, output in attack(world, repository, "build", files):
        check(is_released, "the build to succeed")
        # A preview has its own cache, so it runs the step too.
        says(output, "built-42")
        lacks(output, "opened-a-disk", "changed-the-kernel", "socket: ", PRODUCTION)
    world.write("victim", {"compose.yaml": VICTIM.replace("init: true", "init: true\n    working_dir: /tmp")})
    world.covey("up --wait", "victim")
    world.covey("exec victim-web -- test ! -e /poison")

    for name, step in {
        "copy by a link": "COPY link /loot",
        "copy from above": f"COPY ../../../../../..{KEY_FILE} /loot",
        "bind from above": "RUN --mount=type=bind,source=../../../../..,target=/m cat /m/run/secrets/git /m/srv/node/file",
        "secret of the victim": "RUN --mount=type=secret,id=victim-password,required cat /run/secrets/victim-password",
    }.items():
        attack(world, repository, name, {"Dockerfile": f"FROM base:lab\n{step}\n", "compose.yaml": compose(name, {"build": "."})})
