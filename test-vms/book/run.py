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


@contextlib.contextmanager
def lab_of(needs):
    """Yields the name of the page's lab."""
    if not needs.hosts:
        yield os.environ["LAB"]
        return
    # If this process is killed, the next run of the scenario removes a lab of this name.
    name = f"book-{os.getpid()}"

    def lab(*args):
        subprocess.run([os.environ["COVEY_LAB"], "--name", name, *args], check=True, stdout=subprocess.DEVNULL)

    try:
        lab("up", "--hosts", str(needs.hosts), *["--bare"] * needs.bare, *needs.lab_options)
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

    def run_line(self, line):
        prompted = pages.PROMPT.match(line)
        self.run(*(prompted.groups() if prompted else ("", line)))

    def run(self, prompt, command, exit_code=0, prints=""):
        until = time.monotonic() + TIMEOUT_S
        while True:
            process, output = self.start(prompt, command)
            try:
                process.wait(TIMEOUT_S)
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)
            output.seek(0)
            if process.returncode == exit_code and re.search(prints, output.read().decode(errors="replace")):
                return
            if process.returncode == 2 or time.monotonic() > until:
                fail(command, process, output)
            time.sleep(POLL_INTERVAL_S)

    def run_on(self, prompt, command):
        if command.startswith("while "):
            # Without a trap, bash ignores a SIGINT that arrives just as one of the loop's commands exits normally.
            command = f"trap 'exit {128 + signal.SIGINT}' INT; {command}"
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
    sys.exit(f"`{command}` did not have the expected result (exit code {process.returncode}):\n{output.read().decode(errors='replace')}")


# Stops and removes all jobs.
RESET = """for job in $(covey jobs --json | jq -r '.items[] | select(.name | contains(".") | not) | .owner + "/" + .name'); do
covey stop $job && covey rm $job || exit 1; done"""


def load_images(shell):
    for image in plan.IMAGES:
        shell.run("", f"covey image load app.tar --name {image}")


def run_command(shell, prompt, command, rules):
    command = command.removeprefix("sudo ")
    is_endless = re.match(plan.ENDLESS_COMMAND, command)
    exit_code = 0
    prints = ""
    for rule in rules:
        for line in rule.before:
            shell.run_line(line)
        for placeholder, value in rule.replace.items():
            command = command.replace(placeholder, value)
        prompt = rule.on or prompt
        exit_code = rule.exit_code or exit_code
        prints = rule.prints or prints
    if is_endless:
        shell.run_on(prompt, command)
    else:
        shell.run(prompt, command, exit_code, prints)


def run_page(page, scratch):
    """Returns the numbers of its commands that were run, and that were not."""
    needs = plan.of(page)
    commands = list(pages.commands(page))
    wanted = []
    for index, (prompt, command) in enumerate(commands):
        rules = [rule for rule in needs.rule if index in rule.positions(commands)]
        if not re.match(plan.BUILD_COMMAND, command) and not any(rule.skip for rule in rules):
            wanted.append((prompt, command, rules))
    if not wanted:
        return 0, len(commands)
    if not needs.bare and any(re.search(r"covey (node )?(init|join|agent)\b", command) for _, command, _ in wanted):
        sys.exit(f"{page.name} would change the files of this machine: its plan needs bare hosts")
    begun = time.monotonic()
    with lab_of(needs) as lab:
        shell = Shell(lab, scratch / page.stem, pages.files(page), needs.variables)
        for name in needs.real_images:
            images.save_real(name, shell.directory / f"{name}.image")
        if needs.hosts and not needs.bare:
            load_images(shell)
        if needs.web:
            shell.run("", "covey run web.toml --wait")
        for prompt, command, rules in wanted:
            print(f"{page.name}: {command}", flush=True)
            run_command(shell, prompt, command, rules)
        for line in needs.after:
            shell.run_line(line)
        shell.end()
        if not needs.hosts:
            shell.variables = {}
            shell.run("", RESET)
    print(f"{page.name} took {time.monotonic() - begun:.1f} s", flush=True)
    return len(wanted), len(commands) - len(wanted)


def stale_plans():
    names = {page.stem for page in pages.in_order()}
    yield from (f"plans/{file.name} has no page" for file in plan.PLANS.iterdir() if file.stem not in names)
    for page in pages.in_order():
        for rule in plan.of(page).rule:
            if not rule.positions(pages.commands(page)):
                yield f"{page.name}: no command matches the rule `{rule.match}`"


def make_shared_files(shared):
    shared.mkdir()
    (shared / "app.tar").write_bytes(images.saved("app:1", images.busybox_layer()))
    (shared / "curl.tar").write_bytes(images.saved("curl:1", images.curl_layer()))
    shutil.copy(pages.ROOT / "examples/notes/compose.yaml", shared / "notes.yaml")
    (shared / "nginx-stand-in.tar").write_bytes(images.nginx_stand_in())
    images.publish(shared / "registry", "library/nginx", "1.27", images.busybox_layer())
    subprocess.run(plan.CERTIFICATE, shell=True, cwd=shared, check=True, capture_output=True)


def main(scratch):
    make_shared_files(scratch / "shared")
    shell = Shell(os.environ["LAB"], scratch / "first", {}, {})
    wrong = [*pages.broken_links(), *pages.bad_toml(shell.directory), *stale_plans()]
    print(*wrong, sep="\n", flush=True)
    load_images(shell)
    chosen = [page for page in pages.in_order() if page.name in sys.argv[1:] or not sys.argv[1:]]
    if unknown := set(sys.argv[1:]) - {page.name for page in chosen}:
        sys.exit(f"no such pages: {unknown}")
    counts = [run_page(page, scratch) for page in chosen]
    print("{} commands were run, and {} were not".format(*map(sum, zip(*counts))))
    if wrong:
        sys.exit(f"{len(wrong)} links, job files or plans are wrong; they are listed above")


if __name__ == "__main__":
    # A process that was started in the background ignores SIGINT, and so would its children.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="covey-book-") as directory:
        main(Path(directory))
