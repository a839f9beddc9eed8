"""run.py [PAGE…]: checks the book, and runs its commands on the lab $LAB of three hosts. The nodes n1, n2 … of the book are its h1, h2 …

Some pages get a lab of their own. Each command must succeed. It is repeated for a while if it does not, since the book does not wait between two commands.
"""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import images
import pages
import plan

TIMEOUT_S = float(os.environ.get("TIMEOUT_S", 90))
POLL_INTERVAL_S = 0.1
used = set()


def matching(patterns, line):
    found = [pattern for pattern in patterns if re.search(pattern, line)]
    used.update(found)
    return found


@contextlib.contextmanager
def lab_of(page):
    """Yields the name of the page's lab."""
    if page.name not in plan.OWN_LAB:
        yield os.environ["LAB"]
        return
    # If this process is killed, the next run of the scenario removes a lab of this name.
    name = f"book-{os.getpid()}"

    def lab(*args):
        subprocess.run([os.environ["COVEY_LAB"], "--name", name, *args], check=True, stdout=subprocess.DEVNULL)

    hosts, is_bare = plan.OWN_LAB[page.name]
    try:
        lab("up", "--hosts", str(hosts), *["--bare"] * is_bare)
        yield name
    finally:
        lab("down")


class Shell:
    """Runs commands in a directory with the files of one page."""

    def __init__(self, lab, directory, files, variables):
        self.lab, self.directory, self.variables, self.running = lab, directory, variables, []
        for name, text in (plan.FILES | files).items():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_text(text)
        for shared in (directory.parent / "shared").iterdir():
            (directory / shared.name).symlink_to(shared)

    def start(self, prompt, command):
        command = re.sub(r"\bn(\d)\b", r"h\1", command)
        lab = [os.environ["COVEY_LAB"], "--name", self.lab]
        # The user of `me$` logs in on h2.
        variables = self.variables | {"no_proxy": "*", "XDG_CONFIG_HOME": self.directory / ("me" if prompt == "me" else "root")}
        script = "".join(f"export {name}={value}; " for name, value in variables.items()) + f"cd {self.directory}; {command}"
        if command.startswith("lab "):
            args = ["bash", "-c", f'lab() {{ {" ".join(lab)} "$@"; }}; {script}']
        else:
            args = [*lab, "exec", {"": "h1", "me": "h2"}.get(prompt, prompt.replace("n", "h")), "--", "bash", "-c", script]
        output = tempfile.TemporaryFile()
        return subprocess.Popen(args, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True), output

    def run(self, prompt, command):
        until = time.monotonic() + TIMEOUT_S
        while True:
            process, output = self.start(prompt, command)
            try:
                process.wait(TIMEOUT_S)
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)
            if process.returncode == 0:
                return
            if process.returncode == 2 or time.monotonic() > until:
                fail(command, process, output)
            time.sleep(POLL_INTERVAL_S)

    def run_on(self, prompt, command):
        process, output = self.start(prompt, command)
        self.running.append((command, process, output))
        until = time.monotonic() + TIMEOUT_S
        while not os.fstat(output.fileno()).st_size and process.poll() is None:
            if time.monotonic() > until:
                fail(command, process, output)
            time.sleep(POLL_INTERVAL_S / 5)

    def end(self):
        for command, process, output in reversed(self.running):
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGINT)
            if process.wait(TIMEOUT_S) not in (0, -signal.SIGINT, 128 + signal.SIGINT):
                fail(command, process, output)


def fail(command, process, output):
    output.seek(0)
    sys.exit(f"`{command}` has failed, with the exit code {process.returncode}:\n{output.read().decode(errors='replace')}")


# Stops and removes all jobs.
RESET = """for job in $(covey jobs --json | jq -r '.items[] | select(.name | contains(".") | not) | .owner + "/" + .name'); do
covey stop $job && covey rm $job || exit 1; done"""


def run_commands(page, commands, shell):
    is_shared = page.name not in plan.OWN_LAB
    if is_shared and not re.search(plan.WITHOUT_WEB, page.name):
        shell.run("", "covey run web.toml --wait")
    for prompt, command, line in commands:
        for pattern in matching(plan.BEFORE, line):
            for step in plan.BEFORE[pattern]:
                shell.run(*step)
        for pattern, old, new in plan.REPLACE:
            command = command.replace(old, new) if matching([pattern], line) else command
        for pattern in matching(plan.PROMPTS, line):
            prompt = plan.PROMPTS[pattern]
        print(line, flush=True)
        (shell.run_on if re.search(plan.RUN_ON, line) else shell.run)(prompt, command)
    for command in plan.AFTER.get(page.name, []):
        shell.run("", command)
    shell.end()
    if is_shared:
        shell.variables = {}
        shell.run("", RESET)


def run_page(page, scratch):
    """Returns the numbers of its commands that were run, and that were not."""
    commands = [(prompt, command, f"{page.name}: {command}") for prompt, command in pages.commands(page)]
    wanted = [command for command in commands if not matching(plan.NOT_RUN, command[2])]
    if not wanted:
        return 0, len(commands)
    is_bare = plan.OWN_LAB.get(page.name, (0, False))[1]
    if not is_bare and any(re.search(r"covey (init|join|agent)\b", command) for _, command, _ in wanted):
        sys.exit(f"{page.name} would change the files of this machine: it needs bare hosts in OWN_LAB of plan.py")
    begun = time.monotonic()
    with lab_of(page) as lab:
        run_commands(page, wanted, Shell(lab, scratch / page.stem, pages.files(page), plan.VARIABLES.get(page.name, {})))
    print(f"{page.name} took {time.monotonic() - begun:.1f} s", flush=True)
    return len(wanted), len(commands) - len(wanted)


def make_shared_files(shared):
    shared.mkdir()
    (shared / "app.tar").write_bytes(images.saved("app:1", images.busybox_layer()))
    (shared / "curl.tar").write_bytes(images.saved("curl:1", images.curl_layer()))
    images.publish(shared / "registry", "library/nginx", "1.27", images.busybox_layer())
    subprocess.run(plan.CERTIFICATE, shell=True, cwd=shared, check=True, capture_output=True)


def main(scratch):
    make_shared_files(scratch / "shared")
    shell = Shell(os.environ["LAB"], scratch / "first", {}, {})
    if wrong := [*pages.broken_links(), *pages.bad_toml(shell.directory)]:
        sys.exit("\n".join(wrong))
    for image in plan.IMAGES:
        shell.run("", f"covey image load app.tar --name {image}")
    chosen = [page for page in pages.in_order() if page.name in sys.argv[1:] or not sys.argv[1:]]
    counts = [run_page(page, scratch) for page in sorted(chosen, key=lambda page: page.name == plan.LAST)]
    print("{} commands were run, and {} were not".format(*map(sum, zip(*counts))))
    unused = {*plan.NOT_RUN, *plan.BEFORE, *plan.PROMPTS, *(pattern for pattern, _, _ in plan.REPLACE)} - used
    if unused and not sys.argv[1:]:
        sys.exit(f"these patterns of plan.py match no command: {unused}")


if __name__ == "__main__":
    # A process that was started in the background ignores SIGINT, and so would its children.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="covey-book-") as directory:
        main(Path(directory))
