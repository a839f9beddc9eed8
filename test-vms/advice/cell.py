"""A lab, and the steps of an entry on it."""

import contextlib
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "book"))
import images

TIMEOUT_S = float(os.environ.get("TIMEOUT_S", 60))
POLL_INTERVAL_S = 0.3
# The command of a task that runs until it is stopped.
IDLE = '["sh", "-c", "trap exit TERM; sleep 9999 & wait"]'
# How a fix says that it can lose data or lower security.
RISK = r"lowers? security|\b(can|may) lose\b|\bloses (?!no )|--accept-loss|gives up its|deletes (that copy|(its|the|their) (data|volumes?))"
# The first fix of a problem, in each of the forms that covey prints.
FIRST_FIX = [
    # The first clause of a hint in `cell doctor` and `why`.
    r"^  fix: [^;\n]*",
    # A command in the list of `why`, unless the problem has a hint.
    r"\A(?:(?!  fix: ).*\n)*?(  \S.*  # .*)",
    # A diagnosis in `why JOB`, with its command.
    r"^try: .*(?:\n  .*)*",
    # The fixes for waiting tasks in `why JOB`.
    r"^possible fixes, cheapest first:\n.*(?:\n    .*)*",
]


class Failure(Exception):
    pass


@dataclass
class Problem:
    """What `Cell.expect` has seen."""

    pattern: str
    command: str
    host: str
    # The lines about this problem, and the whole output.
    text: str
    output: str

    def says(self, pattern):
        """Checks the words of the advice, and returns the match."""
        if match := re.search(pattern, " ".join(self.text.split())):
            return match
        raise Failure(f"`covey {self.command}` does not say /{pattern}/:\n{self.text}")

    def check_first_fix(self):
        """A fix that says that it can lose data or lower security never comes first."""
        for form in FIRST_FIX:
            for match in re.finditer(form, self.text, re.MULTILINE):
                first = " ".join(match[match.lastindex or 0].split())
                if re.search(RISK, first):
                    raise Failure(f"`covey {self.command}` offers a risky fix first: {first}\n{self.text}")

    def offered(self, beginning):
        """The first command that begins like this: in backticks, or up to a comment or the end of its line."""
        start = re.escape(beginning)
        if match := re.search(rf"`({start}[^`]*)`|(?:^\s*|: |  )({start}.*?)(?:  +#.*)?$", self.text, re.MULTILINE):
            return re.sub(r"\s*\n\s*", " ", match[1] or match[2])
        raise Failure(f"`covey {self.command}` offers no `{beginning}`:\n{self.text}")


def part_about(pattern, command, output):
    """The lines about the problem that matches. In the lists of `why` and `doctor`, each problem begins with a line that is not indented."""
    parts = re.split(r"\n(?=\S)", output) if command in ("why", "cell doctor") else [output]
    return next((part for part in parts if re.search(pattern, " ".join(part.split()))), None)


class Cell:
    """Hosts h1 to hN. Unless they are bare, the image `app:1` is loaded: busybox with all its programs, and /index.html."""

    def __init__(self, name, binary, lab_binary, directory):
        self.name, self.binary, self.lab_binary = name, binary, lab_binary
        # The current directory of all commands. All hosts see it.
        self.directory = directory
        # Has HOST/agent.log.
        self.lab_directory = Path("/var/lib/covey-lab") / name
        # The host of commands that name none.
        self.via = "h1"
        self.transcript = []
        self.cleanup = contextlib.ExitStack()

    def up(self, entry):
        config = ["--config", self.write("agent.toml", entry.config)] if entry.config else []
        self.lab("up", "--hosts", entry.hosts, "--binary", self.binary, *config, *entry.lab_options, timeout=5 * TIMEOUT_S)
        if "--bare" not in entry.lab_options:
            self.load_image("app:1")

    def down(self):
        try:
            self.cleanup.close()
        finally:
            subprocess.run([self.lab_binary, "--name", self.name, "down"], stdout=subprocess.DEVNULL, start_new_session=True)

    def defer(self, function, *args):
        """Calls the function at the end of the entry, also after a failure."""
        self.cleanup.callback(function, *args)

    def write(self, name, content):
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        return path

    def load_image(self, name, files=None):
        """Loads busybox under this name. `files` has further members: bytes for a file, a string for a link."""
        programs = subprocess.run(["busybox", "--list"], capture_output=True, text=True, check=True).stdout.split()
        members = {f"bin/{program}": "busybox" for program in programs}
        members |= {"bin/busybox": Path(shutil.which("busybox")).read_bytes(), "index.html": b"up\n"}
        self.covey(f"image load {self.write('image.tar', images.saved(name, images.tar(members | (files or {}))))}")

    def _start(self, args, stdin, output):
        args = [self.lab_binary, "--name", self.name, *map(str, args)]
        environment = os.environ | {"no_proxy": "*"}
        return subprocess.Popen(args, cwd=self.directory, env=environment, stdin=stdin, stdout=output, stderr=output, start_new_session=True)

    def _on(self, host, script):
        return ["exec", host or self.via, "--", "env", "-C", self.directory, "bash", "-c", script]

    def _call(self, label, args, check, timeout, typed=""):
        with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as stdin:
            stdin.write(typed.encode())
            stdin.seek(0)
            process = self._start(args, stdin, output)
            try:
                process.wait(timeout)
            except subprocess.TimeoutExpired:
                check = True
            finally:
                end(process)
            output.seek(0)
            text = output.read().decode(errors="replace")
        if self.transcript and self.transcript[-1][0] == label:
            self.transcript.pop()
        self.transcript.append((label, text))
        if check and process.returncode != 0:
            raise Failure(f"`{label}` ended with {process.returncode}:\n{text}")
        return text

    def lab(self, *args, check=True, timeout=TIMEOUT_S):
        """`cell.lab("crash", "h2")` or `cell.lab("crash h2")`."""
        args = shlex.split(args[0]) if len(args) == 1 else args
        return self._call(f"covey-lab {' '.join(map(str, args))}", args, check, timeout)

    def sh(self, script, host=None, check=True, timeout=TIMEOUT_S, typed=None):
        """Runs bash on a host, and returns stdout with stderr. With `typed`, it runs on a terminal and gets this line."""
        label = f"{host or self.via}$ {script}"
        if typed is None:
            return self._call(label, self._on(host, script), check, timeout)
        return self._call(label, self._on(host, f"SHELL=/bin/bash script -qec {shlex.quote(script)} /dev/null"), check, timeout, typed + "\n")

    def spawn(self, script, host=None):
        """Runs bash on a host in the background, until `end(process)` or the end of the entry."""
        process = self._start(self._on(host, script), subprocess.DEVNULL, subprocess.DEVNULL)
        self.defer(end, process)
        return process

    def covey(self, arguments, host=None, **options):
        """`cell.covey("node drain h2")`. The arguments pass through a shell."""
        return self.sh(f"covey {arguments}", host, **options)

    def json(self, arguments, host=None):
        return json.loads(self.sh(f"covey {arguments} --json 2>/dev/null", host, check=False) or "null")

    def run(self, job, wait=False, host=None, **options):
        """Deploys the text of a job file, which it keeps as NAME.toml."""
        name = re.search(r'name\s*=\s*"([^"]+)"', job)[1]
        return self.covey(f"run {self.write(f'{name}.toml', job).name}{' --wait' * wait}", host, **options)

    def until(self, condition, what="the condition", timeout=TIMEOUT_S):
        """Returns the first true result of `condition()`."""
        deadline = time.monotonic() + timeout
        while not (result := condition()):
            if time.monotonic() > deadline:
                raise Failure(f"waited {timeout:.0f} s for {what}")
            time.sleep(POLL_INTERVAL_S)
        return result

    def expect(self, pattern, command="why", host=None, timeout=TIMEOUT_S):
        """Waits until `covey COMMAND` names the cause. The pattern sees all white space as single blanks."""
        command = re.sub(r"^doctor", "cell doctor", command.removeprefix("covey "))

        def seen():
            output = self.covey(command, host, check=False)
            text = part_about(pattern, command, output)
            return text and Problem(pattern, command, host, text, output)

        problem = self.until(seen, f"`covey {command}` to say /{pattern}/", timeout)
        problem.check_first_fix()
        return problem

    def follow(self, problem, beginning, fill=None, host=None, **options):
        """Runs the offered command as printed, and returns its output. `fill` has the values of placeholders: {"SIZE": "1GiB"}."""
        command = problem.offered(beginning)
        for placeholder, value in (fill or {}).items():
            if placeholder not in command:
                raise Failure(f"`{command}` has no {placeholder}")
            command = command.replace(placeholder, str(value))
        return self.sh(command, host or problem.host, **options)

    def expect_gone(self, problem, host=None, timeout=TIMEOUT_S):
        """Waits until the command that showed the problem answers without it."""

        def is_gone():
            output = self.covey(problem.command, host or problem.host, check=False)
            return not re.search(r"^error:", output, re.MULTILINE) and not part_about(problem.pattern, problem.command, output)

        self.until(is_gone, f"`covey {problem.command}` to stop saying /{problem.pattern}/", timeout)


def end(process):
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()
