"""What the page's tests and picture share: Debian's chromium, and `covey ui` for the hosts of a lab."""

import ctypes
import json
import os
import shutil
import subprocess
import tempfile
from contextlib import contextmanager

from playwright.sync_api import expect, sync_playwright

COVEY = os.environ["COVEY"]
COVEY_LAB = os.environ.get("COVEY_LAB") or os.path.join(os.path.dirname(COVEY), "covey-lab")
# Far longer than anything here takes on a busy machine.
TIMEOUT_MS = 90_000

expect.set_options(timeout=TIMEOUT_MS)


def enter_own_network():
    """Moves this process into a network namespace that has only loopback.

    Chromium aborts its requests whenever an interface of its network changes, and other tests add interfaces to the machine."""
    clone_newnet = 0x40000000
    if ctypes.CDLL(None, use_errno=True).unshare(clone_newnet) != 0:
        raise OSError(ctypes.get_errno(), "cannot create a network namespace")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


@contextmanager
def chromium():
    """The browser. It reaches only servers that this process starts afterwards."""
    path = shutil.which("chromium")
    if not path:
        raise SystemExit("chromium is not in PATH: run test-vms/scripts/needs test")
    enter_own_network()
    # Without a resolver for other names, the browser sends nothing beyond this machine.
    args = ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--no-proxy-server", "--disable-gpu"]
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=path, args=args)


def new_context(browser, width=1440, height=960, **options):
    """A browser profile with an empty cache."""
    context = browser.new_context(viewport={"width": width, "height": height}, **options)
    context.set_default_timeout(TIMEOUT_MS)
    return context


def change_summaries(context, function):
    """Lets a JavaScript function change each summary of the cell before the page sees it."""
    context.add_init_script(f"""{{
        const [parse, change] = [JSON.parse, {function}];
        JSON.parse = text => {{
            const message = parse(text);
            if (message?.of === '/v1/summary' && message.data) change(message.data);
            return message;
        }};
    }}""")


@contextmanager
def covey_ui(socket, *options):
    """Runs `covey ui`, and yields its link."""
    with subprocess.Popen([COVEY, "ui", "--json", "--socket", socket, *options], stdout=subprocess.PIPE) as ui:
        try:
            yield json.loads(ui.stdout.readline())["url"]
        finally:
            ui.terminate()


class Lab:
    """A running lab of `covey-lab`."""

    def __init__(self, name):
        self.command = [COVEY_LAB, "--name", name]

    def control(self, *args):
        done = subprocess.run([*self.command, *args], capture_output=True, text=True)
        if done.returncode != 0:
            raise RuntimeError(f"covey-lab {' '.join(args)}: {done.stdout}{done.stderr}")
        return done.stdout

    def covey(self, verb, *args):
        return json.loads(self.control("exec", "h1", "--", "covey", verb, "--json", *args))

    def run(self, job, *options):
        with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
            json.dump(job, file)
            file.flush()
            self.covey("run", file.name, *options)

    @contextmanager
    def ui(self, host, *options):
        """The browser cannot reach a lab's network. So `covey ui` runs outside, and finds the host's socket through
        a process there, which ends with its input."""
        command = [*self.command, "exec", host, "--", "sh", "-c", "echo $$; read line"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as inside:
            with covey_ui(f"/proc/{int(inside.stdout.readline())}/root/run/covey/agent.sock", *options) as link:
                yield link
