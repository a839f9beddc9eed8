"""What the page's tests and picture share: Debian's chromium, checks for every view, and `covey ui` for the hosts of a lab."""

import ctypes
import json
import os
import re
import shutil
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

from playwright.sync_api import expect, sync_playwright

COVEY = os.environ["COVEY"]
COVEY_LAB = os.environ.get("COVEY_LAB") or os.path.join(os.path.dirname(COVEY), "covey-lab")
# Far longer than anything here takes on a busy machine.
TIMEOUT_MS = 90_000
AXE = Path(__file__).resolve().parents[2] / "agent/web/page/node_modules/axe-core/axe.min.js"
DESKTOP = {"width": 1440, "height": 960}
PHONE = {"width": 390, "height": 844}
CLONE_NEWNET = 0x40000000

# By default, axe runs its rules for WCAG A and AA and its best practices, except for the size of targets.
RUN_AXE = """async () => {
    // Colours that are still fading have the wrong contrast.
    const ending = document.getAnimations().filter(animation => animation.effect.getComputedTiming().endTime < Infinity);
    ending.forEach(animation => animation.finish());
    const results = await axe.run({ resultTypes: ['violations'], rules: { 'target-size': { enabled: true } } });
    return results.violations;
}"""
# An open dialog does not widen the document, so it is measured separately.
FIND_OVERFLOW = """() => {
    const width = document.documentElement.clientWidth;
    const sticksOut = element => element.getBoundingClientRect().right > width + 1;
    const isClipped = element => element !== document.body
        && (getComputedStyle(element).overflowX !== 'visible' || isClipped(element.parentElement));
    const describe = element => element.outerHTML.slice(0, 160);
    const dialogs = [...document.querySelectorAll('dialog[open]')];
    const found = dialogs.filter(dialog => sticksOut(dialog) || dialog.scrollWidth > dialog.clientWidth).map(describe);
    if (document.documentElement.scrollWidth > width) {
        const causes = [...document.body.querySelectorAll('*')].filter(element => sticksOut(element) && !isClipped(element.parentElement));
        found.push(`the document is ${document.documentElement.scrollWidth} px wide`, ...causes.slice(0, 5).map(describe));
    }
    return found;
}"""
# The page's own listener comes first, and has rendered by the next task.
CHANGE_VIEW = """hash => location.hash === hash || new Promise(rendered => {
    addEventListener('hashchange', () => setTimeout(rendered), { once: true });
    location.hash = hash;
})"""
REPORT_VIOLATIONS = """addEventListener('securitypolicyviolation', event =>
    console.error(`the policy ${event.violatedDirective} has blocked ${event.blockedURI}`))"""

expect.set_options(timeout=TIMEOUT_MS)


def enter_own_network():
    """Moves this process into a network namespace that has only loopback.

    Chromium aborts its requests whenever an interface of its network changes, and other tests add interfaces to the machine."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "cannot create a network namespace")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


@contextmanager
def launch_chromium(names=(), options=()):
    """The browser, in the network of this process. `names` are rules for its resolver, such as `MAP *.test 10.77.0.1`."""
    path = shutil.which("chromium")
    if not path:
        raise SystemExit("chromium is not in PATH: run test-vms/scripts/needs test")
    # Without a resolver for other names, the browser sends nothing beyond this machine.
    rules = ", ".join([*names, "MAP * ~NOTFOUND", "EXCLUDE 127.0.0.1"])
    args = [f"--host-resolver-rules={rules}", "--no-proxy-server", "--disable-gpu", *options]
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=path, args=args)


def chromium():
    """The browser. It reaches only servers that this process starts afterwards."""
    enter_own_network()
    return launch_chromium()


def new_context(browser, width=1440, height=960, **options):
    """A browser profile with an empty cache."""
    context = browser.new_context(viewport={"width": width, "height": height}, **options)
    context.set_default_timeout(TIMEOUT_MS)
    return context


class Watchdog:
    """Records exceptions, console errors, violations of the content security policy, and requests to other origins.

    Create it before the context's first page. `with Watchdog(context):` fails at its end if there were any. `expected` has
    patterns for the messages that a test provokes."""

    def __init__(self, context, expected=()):
        self.context = context
        self.expected = list(expected)
        self.findings = []
        context.add_init_script(REPORT_VIOLATIONS)
        context.on("weberror", lambda error: self.findings.append(f"exception: {error.error.stack or error.error.message}"))
        context.on("console", self._on_console)
        context.on("request", self._on_request)
        context.on("page", self._on_page)

    def _on_console(self, message):
        url = message.location["url"]
        # Chromium logs each call that is refused or interrupted. The page handles those.
        is_failed_call = message.text.startswith("Failed to load resource") and urlsplit(url).path.startswith("/v1/")
        if message.type == "error" and not is_failed_call:
            self.findings.append(f"console: {message.text} ({url})")

    def _on_request(self, request):
        # The user may follow a link to an application.
        if not request.is_navigation_request():
            self._check_origin(request.url, request.frame.url)

    def _on_page(self, page):
        page.on("websocket", lambda socket: self._check_origin(re.sub("^ws", "http", socket.url), page.url))

    def _check_origin(self, url, page_url):
        if url.startswith("http") and urlsplit(url)[:2] != urlsplit(page_url)[:2]:
            self.findings.append(f"request to another origin: {url} from {page_url}")

    def check(self):
        for page in self.context.pages:
            # Playwright delivers events only during its calls.
            page.title()
        unexpected = [text for text in self.findings if not any(re.search(pattern, text) for pattern in self.expected)]
        self.findings.clear()
        fail_on(unexpected, "the browser has reported errors")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.check()


def fail_on(findings, title):
    if findings:
        raise AssertionError("\n  ".join([f"{title}:", *findings]))


def accessibility_findings(page):
    if not page.evaluate("'axe' in window"):
        if not AXE.exists():
            raise SystemExit(f"{AXE} is missing: run `make page`")
        # Unlike a script element, this works while the content security policy is in force.
        page.evaluate(f"() => {{ {AXE.read_text()} }}")
    return [
        f"{rule['id']}: {node['html'][:160]}: {' '.join(node['failureSummary'].split())}"
        for rule in page.evaluate(RUN_AXE)
        for node in rule["nodes"]
    ]


def check_accessibility(page):
    """Fails if axe-core finds anything in the page as it is now."""
    fail_on(accessibility_findings(page), f"axe-core has findings in {page.url}")


@contextmanager
def appearance(page, size, scheme=None):
    """Changes the window's size and the preferred colour scheme for a while."""
    before = page.viewport_size
    page.set_viewport_size(size)
    page.emulate_media(color_scheme=scheme)
    # Parts that measure themselves are drawn again in the next frame.
    page.evaluate("() => new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")
    try:
        yield
    finally:
        page.set_viewport_size(before)
        if scheme:
            page.emulate_media(color_scheme="light")


def check_overflow(page):
    """Fails if the page or an open dialog scrolls sideways on a phone."""
    with appearance(page, PHONE):
        fail_on(page.evaluate(FIND_OVERFLOW), f"{page.url} is too wide for a phone")


def check_view(page, name):
    """Checks accessibility and overflow in light and dark, on a desktop and on a phone. Wait for the view's content first.

    If $SCREENSHOTS names a directory, this saves NAME-DEVICE-SCHEME.png there, also if the check fails."""
    findings = []
    for device, size in {"desktop": DESKTOP, "phone": PHONE}.items():
        for scheme in ("light", "dark"):
            with appearance(page, size, scheme):
                found = accessibility_findings(page) + [f"overflow: {text}" for text in page.evaluate(FIND_OVERFLOW)]
                findings += [f"{device}, {scheme}: {text}" for text in found]
                if directory := os.environ.get("SCREENSHOTS"):
                    has_dialog = page.locator("dialog[open]").count() > 0
                    page.screenshot(path=Path(directory, f"{name}-{device}-{scheme}.png"), full_page=not has_dialog)
    fail_on(findings, f"the view `{name}` has faults")


def go(page, view):
    """Opens a view by its address, and waits until it has replaced the last one and has loaded."""
    page.evaluate(CHANGE_VIEW, f"#/{view}")
    expect(page.locator("main h1")).to_be_visible()
    expect(page.locator(".skeleton")).to_have_count(0)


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
    def process_on(self, host):
        """Yields the directory in /proc of a process on the host, which ends with its input."""
        command = [*self.command, "exec", host, "--", "sh", "-c", "echo $$; read line"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as inside:
            yield f"/proc/{int(inside.stdout.readline())}"

    def enter_network(self, host):
        """Moves this process into the network of a host. It keeps the files of this machine."""
        with self.process_on(host) as process, open(f"{process}/ns/net") as network:
            if ctypes.CDLL(None, use_errno=True).setns(network.fileno(), CLONE_NEWNET) != 0:
                raise OSError(ctypes.get_errno(), f"cannot enter the network of {host}")

    @contextmanager
    def ui(self, host, *options):
        """Runs `covey ui` in the browser's network, with the socket of the host's agent. Yields its link."""
        with self.process_on(host) as process, covey_ui(f"{process}/root/run/covey/agent.sock", *options) as link:
            yield link
