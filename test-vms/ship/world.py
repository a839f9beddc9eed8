"""What the scenarios share: a cell, and one more host with Ann's laptop, a git host, a registry and a receiver of alerts."""

import json
import os
import re
import sys
from pathlib import Path

from book import images as book_images
from catalogue import Entry
from cell import TIMEOUT_S, Failure, end
from ship import git_image, images, servers
from ship.images import CACHE

OUTSIDE = "h9"
ADDRESS = "10.77.0.9"
REGISTRY = f"{ADDRESS}:5000"
SERVERS = f"{sys.executable} -B {servers.__file__}"
GIT = "GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_SYSTEM=/dev/null /usr/bin/git -c user.name=Ann -c user.email=ann@example.org"
# On the bare host, which has its own /etc and /usr. tests/ship.rs downloads the packages. sshd refuses a locked account.
INSTALL_SSHD = f"""set -e
grep -q '^changes /usr overlay' /proc/mounts
grep -q '^changes /etc overlay' /proc/mounts
test -e /usr/sbin/sshd || cp -a {CACHE}/sshd-1/usr/. /usr
id sshd || useradd --system sshd
usermod -p '*' root"""
SCENARIOS = []


def scenario(hosts=1, lab_options=()):
    """Decorates a function that gets a `World`. The disks are sparse, and have room for several build caches."""

    def register(function):
        def run(cell):
            function(World(cell))

        run.__name__ = function.__name__
        options = ["--disk", "64GiB", *lab_options]
        config = f'registry = {{ insecure = ["{REGISTRY}"] }}\n'
        SCENARIOS.append(Entry(function.__module__.removeprefix("ship."), "", "", function=run, hosts=hosts, lab_options=options, config=config))
        return function

    return register


def check(condition, what):
    if not condition:
        raise Failure(f"expected {what}")


def same(got, wanted):
    check(got == wanted, f"{wanted!r}, but got {got!r}")


def says(text, pattern):
    match = re.search(pattern, " ".join(text.split()))
    check(match, f"/{pattern}/ in:\n{text}")
    return match


def lacks(text, *words):
    for word in words:
        check(word not in text, f"no `{word}` in:\n{text}")


def buildah():
    return os.environ.get("BUILDAH") or images.tool("buildah")


class World:
    """The cell has the image `base:lab`, which is busybox. The admin Ann is logged in on the laptop."""

    def __init__(self, cell):
        self.cell = cell
        self.until = cell.until
        cell.lab("add", OUTSIDE, "--bare")
        (cell.directory / "bin").mkdir()
        (cell.directory / "bin/covey").symlink_to(cell.binary)
        self.load(images.saved("base:lab", images.busybox()))
        self.add_user("ann", "--admin")

    def load(self, archive):
        self.cell.covey(f"image load {self.cell.write('image.tar', archive)}")

    def enable_builds(self):
        self.load(images.saved("buildah:lab", images.busybox() | images.with_libraries(buildah())))
        self.cell.covey("cell set build-image=buildah:lab")

    def enable_git(self):
        self.load(git_image.saved())
        self.cell.covey(f"cell set git-image={git_image.NAME}")

    def add_user(self, name, options=""):
        login = re.search(r"covey (login .*)", self.cell.covey(f"user add {name} {options}"))[1]
        self.covey(login, user=name)

    def write(self, folder, files):
        """`files`: by name, the content, a `Path` for a link, or `None` to delete the file."""
        for name, content in files.items():
            path = self.cell.directory / folder / name
            path.unlink(missing_ok=True)
            if isinstance(content, Path):
                path.symlink_to(content)
            elif content is not None:
                self.cell.write(f"{folder}/{name}", content)

    def read(self, name):
        path = self.cell.directory / name
        return path.read_text(errors="replace") if path.exists() else ""

    def sh(self, script, **options):
        return self.cell.sh(script, OUTSIDE, **options)

    def client(self, folder=".", user="ann"):
        """The beginning of a command on the laptop. Its PATH has nothing but covey."""
        home = self.cell.directory
        return f"env -C {folder} -u COVEY_SOCKET PATH={home}/bin XDG_CONFIG_HOME={home}/home-{user} covey"

    def covey(self, arguments, folder=".", user="ann", **options):
        return self.sh(f"{self.client(folder, user)} {arguments}", **options)

    def refused(self, arguments, folder=".", user="ann"):
        """Returns the output of a command that must fail."""
        return self.sh(f"! {self.client(folder, user)} {arguments}")

    def start(self, arguments, folder):
        """Runs covey in the background. It writes to the file `output`, and its process id is in `pid`."""
        self.cell.write("output", "")
        return self.cell.spawn(f"echo $$ > pid; exec {self.client(folder)} {arguments} > output 2>&1", OUTSIDE)

    def finish(self, process):
        """Waits for the end of what `start` has returned, and returns its output."""
        try:
            self.until(lambda: process.poll() is not None, "covey to end")
        finally:
            output = self.sh("cat output")
        return output

    def json(self, arguments):
        """Empty if the command fails."""
        document = json.loads(self.covey(f"{arguments} --json 2>/dev/null", check=False) or "{}")
        return {} if "error" in document else document

    def items(self, arguments):
        return self.cell.until(lambda: self.json(arguments), f"`covey {arguments}` to answer")["items"]

    def jobs(self):
        return {job["name"] for job in self.items("ps --all") if job["name"] != "covey-proxy"}

    def containers(self):
        """Changes when a task restarts."""
        return {(task["job"], task["index"], task["pid"]) for task in self.items("task ls") if task["state"] == "running"}

    def releases(self, stack):
        """The newest is first."""
        return self.items(f"stack history {stack}")

    def on_failure(self, *commands):
        """Adds the output of these commands to the end of the transcript."""
        self.cell.defer(lambda: [self.covey(command, check=False) for command in commands])

    def get(self, url):
        """Asks h1, whatever the name in the URL."""
        return self.sh(f"curl -sk -m 20 --connect-to ::10.77.0.1: {url}", check=False).strip()

    def serves(self, url, text):
        self.until(lambda: self.get(url) == text, f"{url} to answer `{text}`")

    def no_problem(self, pattern):
        self.until(lambda: not re.search(pattern, " ".join(self.cell.covey("why", check=False).split())), f"`covey why` to stop saying /{pattern}/")

    def serve(self, command, port):
        """Starts a server outside the cell, and returns the function that stops it."""

        def listens():
            return self.sh(f"ss -Hltn sport {port}")

        process = self.cell.spawn(f"exec {command}", OUTSIDE)
        self.until(listens, f"`{command}` to listen")

        def stop():
            end(process)
            self.until(lambda: not listens(), f"`{command}` to end")

        return stop

    def start_registry(self):
        self.cell.write("registry.yml", "version: 0.1\nstorage: { filesystem: { rootdirectory: registry/ } }\nhttp: { addr: ':5000' }\n")
        return self.serve("docker-registry serve registry.yml", 5000)

    def publish(self, repository, files):
        """Moves the tag REPOSITORY:1 to busybox with these files."""
        book_images.publish(self.cell.directory / "registry", repository, "1", images.tar(images.busybox() | files))

    def receive_alerts(self):
        self.serve(f"{SERVERS} alerts alerts.jsonl", servers.ALERT_PORT)
        self.cell.write("receivers.toml", f'[[receiver]]\nname = "ops"\nwebhook = "http://{ADDRESS}:{servers.ALERT_PORT}/"\n')
        self.covey("cell alert set receivers.toml")

    def alerts(self):
        """The number of alerts about jobs that have fired. A message that is delivered twice counts once."""
        messages = map(json.loads, self.sh("cat alerts.jsonl 2>/dev/null", check=False).splitlines())
        return len({message["id"] for message in messages if message.get("status") == "firing" and message.get("job")})


class Repository:
    """The repository `NAME.git` on the git host, and Ann's clone in the folder `NAME`."""

    def __init__(self, world, name="shop"):
        self.world = world
        self.name = name
        self.root = world.cell.directory / "git"
        self.ssh_url = f"ssh://root@{ADDRESS}:2222{self.root}/{name}.git"
        self.http_url = f"http://{servers.GIT_LOGIN}@{ADDRESS}:{servers.GIT_PORT}/{name}.git"
        world.sh(f"{GIT} init -q --bare -b main git/{name}.git && {GIT} init -q -b main {name}")
        self.git(f"remote add origin {self.root}/{name}.git")

    def git(self, arguments):
        return self.world.sh(f"{GIT} -C {self.name} {arguments}").strip()

    def push(self, message, files, options="", to="HEAD"):
        """Commits the files, and returns the commit's hash."""
        self.world.write(self.name, files)
        self.git("add --all")
        self.git(f"commit -q --allow-empty {options} -m '{message}'")
        self.git(f"push -q --force origin {to}")
        return self.git("rev-parse HEAD")

    def serve_http(self):
        return self.world.serve(f"{SERVERS} git {self.root}", servers.GIT_PORT)

    def serve_ssh(self, host_key="host-key", port=2222):
        """Creates the host's key if it is new."""
        home = self.world.cell.directory
        self.world.sh(f"mkdir -p /run/sshd; test -e {host_key} || ssh-keygen -q -t ed25519 -N '' -f {host_key}")
        self.world.sh(INSTALL_SSHD)
        self.world.cell.write("sshd-bin/git-lfs-authenticate", f'#!/bin/sh\nexec {SERVERS} lfs-authenticate {ADDRESS} "$@"\n')
        (home / "sshd-bin/git-lfs-authenticate").chmod(0o755)
        # With another home, the shell does not run this machine's .bashrc.
        settings = f"-o 'SetEnv=HOME={home} PATH={home}/sshd-bin:/usr/bin:/bin' -o AuthorizedKeysFile={home}/deploy-keys"
        settings += " -o StrictModes=no -o PasswordAuthentication=no -o PidFile=none"
        return self.world.serve(f"/usr/sbin/sshd -D -f /dev/null -p {port} -h {home}/{host_key} {settings}", port)

    def admit(self, output):
        """Installs the deploy key that `covey stack follow` has printed, and returns it."""
        key = says(output, r"ssh-ed25519 \S+")[0]
        self.world.cell.write("deploy-keys", f"restrict {key}\n")
        return key

    def following(self, stack="shop"):
        return self.world.json(f"stack show {stack}").get("git", {}).get("following") or {}

    def outcome(self, commit, stack="shop", timeout=TIMEOUT_S):
        """Waits for the end of the commit's attempt. Returns {"released": …} or {"failed": …}."""

        def ended():
            tried = self.following(stack).get("tried") or {}
            return tried.get("commit") == commit and tried["outcome"] != "running" and tried["outcome"]

        return self.world.until(ended, f"the outcome of {commit} in {stack}", timeout)

    def ends_as(self, wanted, commit, stack="shop", **options):
        outcome = self.outcome(commit, stack, **options)
        check(wanted in outcome, f"{commit} to be {wanted} in {stack}, but got {outcome}")
        return outcome[wanted]

    def after_checks(self, count=4):
        """Waits until the follower has listed the repository this often."""
        for _ in range(count):
            before = self.following().get("checked_ms") or 0
            self.world.until(lambda: (self.following().get("checked_ms") or 0) > before, "another check")
