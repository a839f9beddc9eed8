"""A team's week on three hosts, in a real browser. After the first link, the team uses only the page.

`week.py` runs all steps on a new lab. `LAB=NAME week.py STEP...` runs some of them on the lab that `setting.py NAME --empty` keeps."""

import json
import os
import re
import sys
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

from harness import TIMEOUT_MS, Watchdog, check_view, expect, fail_on, new_context
from playwright.sync_api import Error as BrowserError
from setting import COMPOSE, GIT_URL, NOTES_URL, PAGE_DOMAIN, SHOP_DOMAIN, SPARE_HOST, VARIABLES, Setting, created, on_stop_signals, stop

PAGE = f"https://{PAGE_DOMAIN}/"
NOTES_SITE = "https://notes.test/"
STACK = "/v1/stacks/ann/notes"
RELEASE_TIMEOUT_MS = 300_000
POLL_INTERVAL_S = 0.5
MAX_TAB_STOPS = 80

PORTS = "    ports:\n"
MISTAKE = "    restrat: always\n"
WITH_DOMAIN = COMPOSE.replace(PORTS, "    x-covey: { domain: notes.test }\n" + PORTS)
BAD_COMMAND = "    command: [python, -c, \"raise SystemExit('cannot read ' + 'the settings')\"]\n"
# Sets the title and the clipboard, makes a link, asks for the title, and tries markup.
HOSTILE_OUTPUT = r"\033]0;owned\007\033]52;c;b3duZWQ=\007\033]8;;javascript:owned=1\007click\033]8;;\007\033[21t<img src=x onerror=owned=1>"

CALL = """async ([method, path, key, body]) => {
    const headers = { Authorization: `Bearer ${key}`, 'Content-Type': 'application/json' };
    return (await fetch(path, { method, headers, body })).status;
}"""
# Returns the server's first message, or null if the handshake fails.
OPEN_TERMINAL = """([host, key]) => new Promise(done => {
    const url = `wss://${host}/v1/jobs/ann/notes-cache/tasks/0/terminal?rows=24&columns=80`;
    const socket = new WebSocket(url, ['covey.terminal', `covey.key.${key}`]);
    socket.onmessage = ({ data }) => {
        socket.onmessage = null;
        done(JSON.parse(data));
        socket.close();
    };
    socket.onclose = () => done(null);
})"""


class Person:
    """One browser profile with the page."""

    def __init__(self, context):
        self.page = context.new_page()
        self.main = self.page.locator("main")
        self.heading = self.page.locator("h1")
        self.lead = self.page.locator(".title .lead")
        self.dialogs = self.page.locator("dialog[open]")
        self.dialog = self.dialogs.last

    def _find(self, role, name, within):
        # A dialog makes the rest of the page inert.
        scope = within or (self.dialog if self.dialogs.count() else self.page)
        return scope.get_by_role(role, name=name, exact=True)

    def button(self, name, within=None):
        return self._find("button", name, within)

    def link(self, name, within=None):
        return self._find("link", name, within)

    def field(self, label):
        return self.page.get_by_label(label, exact=True)

    def section(self, heading):
        return self.page.get_by_role("region", name=heading, exact=True)

    def sign_in(self, link, user):
        self.page.goto(link)
        expect(self.heading).to_have_text(f"Sign in as {user}")
        self.button("Sign in").click()
        expect(self.page.get_by_title("Your account")).to_contain_text(user)

    def key(self):
        return self.page.evaluate("localStorage.getItem('key')")

    def status_of(self, method, path, key, body=None):
        return self.page.evaluate(CALL, [method, path, key, None if body is None else json.dumps(body)])

    def go(self, title):
        """Opens a view of the top bar."""
        bar = self.page.get_by_role("navigation", name="Pages")
        link = bar.get_by_role("link", name=re.compile(f"^{title}"))
        if not link.is_visible():
            self.button("More", bar).click()
        link.click()

    def open_stack(self, tab="Overview", name="notes"):
        self.go("Stacks")
        expect(self.heading).to_have_text("Stacks")
        self.link(re.compile(f"{name}$"), self.main).click()
        self.open_tab(tab)

    def open_tab(self, tab):
        self.link(tab, self.page.get_by_label("Parts of the stack")).click()

    def service(self, name):
        return self.page.locator(".services > li").filter(has=self.page.get_by_role("button", name=re.compile(f": {name}$")))

    def manage(self, service, action):
        self.open_stack()
        self.button(f"Manage: {service}").click()
        self.button(action, self.service(service)).click()

    def submit(self, label):
        """Presses a dialog's button, and waits until the dialog has closed."""
        title = self.dialog.locator("h2").first.inner_text()
        self.button(label, self.dialog).click()
        expect(self.page.get_by_role("dialog", name=title, exact=True)).to_have_count(0)

    def confirm(self, name, label):
        """The button works only with the right name."""
        field = self.field(f"Type {name} to confirm")
        field.fill(name[:-1])
        expect(self.button(label)).to_be_disabled()
        field.fill(name)
        self.submit(label)

    def close_notes(self):
        """Closes the dialog in which the cell may comment on a change."""
        if self.dialogs.count():
            self.submit("Close")

    def shown(self, label):
        """The link, token or command that a dialog offers to copy."""
        return self.button(f"Copy: {label}", self.dialog).get_attribute("data-copy")

    def write_file(self, text):
        self.page.locator(".cm-content").press("Control+a")
        self.page.keyboard.insert_text(text)

    def current_release(self):
        return int(self.link(re.compile(r"^release \d+$"), self.lead).inner_text().split()[1])

    def wait_for_release(self, after):
        """Waits until a later release is done, and the stack runs."""
        expect(self.link(re.compile(rf"^release (?!{after}$)\d+$"), self.lead)).to_be_visible(timeout=RELEASE_TIMEOUT_MS)
        expect(self.section("Services")).to_be_visible()
        expect(self.section("Release in progress")).to_have_count(0, timeout=RELEASE_TIMEOUT_MS)
        expect(self.page.locator(".failure")).to_have_count(0)
        expect(self.lead).to_contain_text("running")

    def tab_to(self, target):
        expect(target).to_be_visible()
        for _ in range(MAX_TAB_STOPS):
            if target.evaluate("element => element === document.activeElement"):
                return
            self.page.keyboard.press("Tab")
        raise AssertionError(f"the key Tab does not reach {target}")

    def press_by_keys(self, target):
        self.tab_to(target)
        expect(target).to_be_enabled()
        expect(target).not_to_have_css("outline-style", "none")
        self.page.keyboard.press("Enter")

    @contextmanager
    def terminal(self, service):
        self.manage(service, "Terminal")
        expect(self.dialog).to_contain_text("Connected.")
        yield self.dialog.locator(".xterm-rows")
        self.submit("Close")

    def type_line(self, line):
        self.page.keyboard.insert_text(line)
        self.page.keyboard.press("Enter")


class Week:
    """What the steps share."""

    def __init__(self, setting, cleanup):
        self.setting = setting
        self.first_link = setting.first_link()
        self.browser = cleanup.enter_context(setting.chromium())
        self.watchdogs = []
        self.faults = []
        self.ann = self.new_person()
        # A user of the applications.
        self.visitor = new_context(self.browser).new_page()

    def new_person(self):
        context = new_context(self.browser)
        self.watchdogs.append(Watchdog(context))
        return Person(context)

    def check_view(self, name, person=None):
        """A fault fails the test at its end, so that one run shows the faults of all views."""
        try:
            check_view((person or self.ann).page, name)
        except AssertionError as fault:
            print(fault, flush=True)
            self.faults.append(str(fault))

    def visit(self, url=NOTES_URL):
        """What the application shows, as soon as it answers."""
        deadline = time.monotonic() + TIMEOUT_MS / 1000
        while True:
            try:
                response = self.visitor.goto(url)
                assert response.ok, f"{url}: status {response.status}"
                return response.json()
            except (BrowserError, AssertionError):
                if time.monotonic() > deadline:
                    raise
                # Chromium's error page would interrupt the next navigation in this tab.
                failed, self.visitor = self.visitor, self.visitor.context.new_page()
                failed.close()
                time.sleep(POLL_INTERVAL_S)

    def notes(self):
        return [note["text"] for note in self.visit()["notes"]]

    def write_note(self, text):
        self.visit()
        self.visitor.evaluate("text => fetch('/', { method: 'POST', body: new URLSearchParams({ text }) })", text)
        assert text in self.notes()


def sign_in(week):
    ann = week.ann
    # A chat program fetches the link for its preview.
    other = week.new_person()
    other.page.goto(week.first_link)
    expect(other.heading).to_have_text("Sign in as ann")
    week.check_view("sign-in", other)

    ann.sign_in(week.first_link, "ann")
    assert ann.page.url.startswith(PAGE) and "signin" not in ann.page.url, ann.page.url
    assert ann.page.context.cookies() == []

    other.button("Sign in").click()
    expect(other.page.get_by_role("alert")).to_be_visible()
    other.page.goto("about:blank")
    other.page.goto(week.first_link)
    expect(other.heading).to_have_text("Cannot sign in with this link")
    assert other.key() is None
    week.check_view("used-link", other)
    other.page.close()

    # Only a recent sign-in may make this link. Ann uses it on her laptop at the end of the week.
    ann.page.get_by_title("Your account").click()
    ann.button("Link for another browser").click()
    ann.submit("Create the link")
    week.laptop_link = ann.shown("the link")
    ann.submit("Close")


def create_the_stack(week):
    ann = week.ann
    ann.go("Stacks")
    expect(ann.heading).to_have_text("No stacks yet")
    week.check_view("no-stacks")
    ann.link("New stack").click()
    ann.write_file(COMPOSE)
    expect(ann.section("Plan")).to_contain_text("Needs 2 variables")
    expect(ann.button("Create")).to_be_disabled()
    for name, value in VARIABLES.items():
        ann.field(name).fill(value)
    expect(ann.section("Plan")).to_contain_text("No errors")
    week.check_view("new-stack")
    ann.button("Create").click()
    expect(ann.section("Release in progress")).to_be_visible()
    week.check_view("release-in-progress")
    ann.wait_for_release(after=0)


def look_at_the_stack(week):
    ann = week.ann
    ann.open_stack()
    dependencies = ann.section("Dependencies")
    boxes = dependencies.locator(".diagram text")
    expect(boxes).to_have_count(5)
    assert sorted(boxes.all_text_contents()) == ["cache", "db", "migrate", "web", "worker"]
    dependencies.get_by_text("As text").click()
    expect(dependencies).to_contain_text(re.compile("web waits until .*migrate has succeeded"))
    ann.button("Manage: web").click()
    address = ann.service("web").get_by_role("link", name=re.compile(":8000")).first
    assert week.visit(address.get_attribute("href"))["title"] == "Notes"
    week.check_view("stack")
    week.write_note("the first note")


def search_the_logs(week):
    ann = week.ann
    ann.open_stack("Logs")
    log = ann.page.get_by_label(re.compile("^Output of"))
    expect(log).to_contain_text("database system is ready")
    expect(log).to_contain_text("Ready to accept connections")
    week.check_view("stack-logs")
    ann.field("Only lines with this text").fill("count_words")
    expect(log).not_to_contain_text("database system is ready")
    # The log is live.
    successes = log.get_by_text("succeeded in")
    expect(successes.first).to_be_visible()
    before = successes.count()
    week.write_note("a note for the log")
    expect(successes).to_have_count(before + 1)


def edit_the_file(week):
    ann = week.ann
    ann.open_stack("Compose file")
    before = ann.current_release()
    plan = ann.section("Plan")
    wrong = COMPOSE.replace(PORTS, MISTAKE + PORTS)
    line = wrong.splitlines(keepends=True).index(MISTAKE) + 1
    ann.write_file(wrong)
    ann.button(f"compose.yaml:{line}", plan.get_by_label("Errors")).click()
    expect(ann.page.locator(".cm-lintRange-error")).to_contain_text(["restrat"])
    expect(ann.button("Release")).to_be_disabled()
    week.check_view("compose-error")

    with week.setting.browser_cut_off():
        ann.write_file(WITH_DOMAIN)
        expect(ann.main).to_contain_text("keeps trying")
        week.check_view("connection-lost")
    expect(ann.main).not_to_contain_text("keeps trying")
    expect(plan).to_contain_text("notes.test")
    ann.page.reload()
    expect(plan).to_contain_text("notes.test")
    ann.field("Message").fill("Add the domain")
    week.check_view("compose-plan")
    ann.button("Release").click()
    ann.wait_for_release(after=before)
    expect(ann.lead.get_by_role("link", name="notes.test")).to_be_visible()
    assert week.visit(NOTES_SITE)["notes"]


def set_a_variable_by_keyboard(week):
    ann = week.ann
    keyboard = ann.page.keyboard
    ann.page.goto(PAGE)
    expect(ann.button("Search or run")).to_be_visible()
    keyboard.type("ga")
    expect(ann.heading).to_have_text("Stacks")
    ann.press_by_keys(ann.link("notes", ann.main))
    ann.press_by_keys(ann.link("Variables"))
    before = ann.current_release()
    ann.press_by_keys(ann.button("Add variable"))
    expect(ann.field("Name")).to_be_focused()
    keyboard.type("TITLE")
    ann.tab_to(ann.field("Value"))
    keyboard.type("Team notes")
    week.check_view("variable-dialog")
    keyboard.press("Enter")
    expect(ann.button("Add variable", ann.main)).to_be_focused()
    expect(ann.section("Plan")).to_contain_text("No errors")
    expect(ann.main).not_to_contain_text(VARIABLES["DB_PASSWORD"])
    week.check_view("variables")
    ann.press_by_keys(ann.button("Release"))
    ann.wait_for_release(after=before)
    assert week.visit()["title"] == "Team notes"


def set_a_secret(week):
    ann = week.ann
    ann.open_stack("Settings")
    ann.button("New secret").click()
    ann.field("Name").fill("notes.mail")
    ann.dialog.get_by_label("Value", exact=True).fill("hunter2")
    week.check_view("secret-dialog")
    ann.submit("Set the secret")
    expect(ann.section("Secrets")).to_contain_text("notes.mail")
    assert "hunter2" not in ann.page.content() + ann.page.evaluate("JSON.stringify([localStorage, sessionStorage])")
    week.check_view("stack-settings")


def scale_restart_stop_and_start(week):
    ann = week.ann
    for count in (2, 1):
        ann.manage("worker", "Scale")
        ann.dialog.get_by_role("textbox").fill(str(count))
        expect(ann.button("Apply")).to_be_enabled()
        if count == 2:
            week.check_view("scale-dialog")
        ann.submit("Apply")
        expect(ann.service("worker")).to_contain_text(f"{count}/{count}")

    ann.open_stack("Logs")
    ann.field("Only lines with this text").fill("Ready to accept connections")
    starts = ann.page.get_by_label(re.compile("^Output of")).get_by_text("Ready to accept connections")
    expect(starts.first).to_be_visible()
    before = starts.count()
    ann.button("Restart").click()
    week.check_view("restart-dialog")
    ann.submit("Restart the stack")
    ann.close_notes()
    expect(starts).not_to_have_count(before)
    ann.open_tab("Overview")
    expect(ann.lead).to_contain_text("running", timeout=RELEASE_TIMEOUT_MS)

    ann.button("Stop").click()
    ann.submit("Stop the stack")
    ann.close_notes()
    expect(ann.lead).to_contain_text("stopped")
    # A service shows its usage for as long as a task runs.
    expect(ann.page.locator(".services .label")).to_have_count(0)
    ann.button("Start").click()
    ann.submit("Start the stack")
    ann.close_notes()
    expect(ann.lead).to_contain_text("running", timeout=RELEASE_TIMEOUT_MS)
    assert "the first note" in week.notes()


def survive_a_bad_release(week):
    ann = week.ann
    ann.open_stack("Compose file")
    ann.write_file(WITH_DOMAIN.replace(PORTS, BAD_COMMAND + PORTS))
    expect(ann.section("Plan")).to_contain_text("SystemExit")
    ann.button("Release").click()
    failure = ann.page.locator(".failure")
    expect(failure).to_contain_text("failed and was rolled back", timeout=RELEASE_TIMEOUT_MS)
    assert "the first note" in week.notes()
    week.check_view("failed-release")

    ann.link("Show the log", failure).click()
    expect(ann.page.get_by_label(re.compile("^Output of"))).to_contain_text("cannot read the settings")
    week.check_view("task")
    ann.page.go_back()
    ann.link("Show what changed", failure).click()
    expect(ann.page.locator(".text-diff")).to_contain_text("SystemExit")
    week.check_view("releases")


def roll_back_by_hand(week):
    """Goes back to the release without the domain, and then forward again."""
    ann = week.ann
    for release, links in ((1, 0), (2, 1)):
        ann.open_stack("Releases")
        before = ann.current_release()
        ann.button(re.compile(f"^Release {release} ")).click()
        ann.button("Roll back to this release").click()
        expect(ann.dialog.locator(".text-diff")).to_contain_text("notes.test")
        if release == 1:
            week.check_view("rollback-dialog")
        ann.submit("Roll back")
        ann.close_notes()
        ann.wait_for_release(after=before)
        expect(ann.lead.get_by_role("link", name="notes.test")).to_have_count(links)
    assert week.visit(NOTES_SITE)["notes"]


def use_a_terminal(week):
    ann = week.ann
    with ann.terminal("cache") as screen:
        ann.type_line("redis-cli ping")
        expect(screen).to_contain_text("PONG")
        ann.page.context.grant_permissions(["clipboard-read", "clipboard-write"])
        ann.page.evaluate("navigator.clipboard.writeText('mine')")
        ann.type_line(f"clear; printf '{HOSTILE_OUTPUT}\\n'")
        expect(screen).to_contain_text("click<img src=x onerror=owned=1>")
        # If the terminal had answered, the answer would precede this command.
        ann.type_line("echo $((6 * 7))nd")
        expect(screen).to_contain_text("42nd")
        expect(screen).not_to_contain_text("not found")
        expect(ann.dialog.locator("img, a")).to_have_count(0)
        assert "owned" not in ann.page.title()
        assert ann.page.evaluate("async () => [window.owned, await navigator.clipboard.readText()]") == [None, "mine"]
        week.check_view("terminal")


def run_a_command(week):
    ann = week.ann
    ann.manage("web", "Run a command")
    ann.field("Command").fill("python -m django showmigrations")
    ann.button("Run").click()
    expect(ann.dialog).to_contain_text("Exited with code 0")
    expect(ann.dialog.get_by_role("log")).to_contain_text("[X] 0001_initial")
    week.check_view("one-off")
    ann.submit("Close")


def backups_of(person, task):
    person.open_stack("Backups")
    return person.section(task)


def restore_a_file(week):
    ann = week.ann
    with ann.terminal("cache") as screen:
        ann.type_line("seq 50000 > /data/report.txt; wc -l /data/report.txt")
        expect(screen).to_contain_text("50000 /data/report.txt")
    ann.open_stack("Backups")
    ann.button("Back up all").click()
    expect(ann.page.locator(".backups-all li", has_text="Backed up")).to_have_count(2)
    expect(ann.button("Browse").nth(1)).to_be_visible()
    week.check_view("backups")
    with ann.terminal("cache") as screen:
        ann.type_line("echo damaged > /data/report.txt; wc -l /data/report.txt")
        expect(screen).to_contain_text("1 /data/report.txt")

    ann.button("Browse", backups_of(ann, "notes-cache/0")).first.click()
    ann.button(re.compile(r"cache\/$"), ann.dialog).click()
    file = ann.dialog.get_by_role("row", name="report.txt")
    with ann.page.expect_download() as download:
        ann.button("Download", file).click()
    assert download.value.suggested_filename == "report.txt"
    assert download.value.path().read_text() == "".join(f"{number}\n" for number in range(1, 50001))
    week.check_view("backup-files")
    ann.button("Restore this file", file).click()
    week.check_view("restore-file-dialog")
    ann.confirm("notes-cache/0", "Restore")
    expect(ann.dialog).to_contain_text(re.compile("Restored .*report.txt: 1 file"))
    ann.submit("Close")
    with ann.terminal("cache") as screen:
        ann.type_line('test "$(seq 50000)" = "$(cat /data/report.txt)"; echo "differences: $?"')
        expect(screen).to_contain_text("differences: 0")


def restore_a_backup(week):
    ann = week.ann
    week.write_note("written after the backup")
    ann.button("Restore", backups_of(ann, "notes-db/0")).first.click()
    ann.confirm("notes-db/0", "Restore")
    expect(ann.dialog).to_contain_text("The volumes are restored", timeout=RELEASE_TIMEOUT_MS)
    week.check_view("restore-progress")
    ann.submit("Close")
    notes = week.notes()
    assert "the first note" in notes and "written after the backup" not in notes, notes


def follow_a_repository(week):
    ann = week.ann
    ann.go("Stacks")
    ann.link("New stack").click()
    ann.link("From a git URL").click()
    ann.field("Repository URL").fill(GIT_URL)
    ann.field("Domain").fill(SHOP_DOMAIN)
    week.check_view("new-stack-from-git")
    ann.button("Follow the repository").click()
    expect(ann.page.locator(".failure")).to_contain_text("was not released")
    for name, value in VARIABLES.items():
        ann.field(name).fill(value)
    week.check_view("missing-variables")
    ann.button("Set variables").click()
    expect(ann.page.locator(".steps")).to_contain_text(re.compile("Build.*FROM ", re.DOTALL), timeout=RELEASE_TIMEOUT_MS)
    week.check_view("build")
    ann.wait_for_release(after=0)
    assert week.visit(f"https://{SHOP_DOMAIN}/")["notes"] == []


def use_and_revoke_a_token(week):
    ann = week.ann
    ann.go("Tokens")
    ann.button("New API token").click()
    ann.field("Name").fill("ci")
    week.check_view("token-dialog")
    ann.submit("Create the token")
    token = ann.shown("the token")
    example = ann.dialog.get_by_text("COVEY_SERVER=").inner_text()
    week.check_view("new-token")
    ann.submit("Close")
    command = f"COVEY_TOKEN={token} {example}"
    assert "notes-web" in week.setting.run_outside(command)

    revoke = ann.button("Revoke the API token ci")
    expect(revoke).to_be_visible()
    week.check_view("tokens")
    revoke.click()
    ann.submit("Revoke")
    expect(revoke).to_have_count(0)
    refusal = week.setting.run_outside(command)
    assert "it was revoked" in refusal and "notes-web" not in refusal, refusal


def add_and_remove_a_user_who_may_only_look(week):
    ann = week.ann
    ann.go("Users")
    ann.button("Add a user").click()
    ann.field("Name").fill("bob")
    ann.field("Role").select_option(label="Read-only")
    week.check_view("user-dialog")
    ann.submit("Add the user")
    link = ann.shown("the link")
    week.check_view("invitation")
    ann.submit("Close")

    bob = week.new_person()
    bob.sign_in(link, "bob")
    bob.open_stack("Logs")
    expect(bob.page.get_by_label(re.compile("^Output of"))).to_contain_text("database system is ready")
    expect(bob.page.get_by_label("Parts of the stack").get_by_role("link")).to_have_text(["Overview", "Logs", "Releases", "Backups"])
    controls = bob.main.locator("button.button")
    bob.open_tab("Backups")
    expect(bob.main.get_by_role("table")).to_have_count(2)
    expect(controls).to_have_count(0)
    bob.open_tab("Overview")
    bob.button("Details: web").click()
    expect(bob.link("Logs", bob.service("web"))).to_be_visible()
    expect(controls).to_have_count(0)
    week.check_view("stack-read-only", bob)

    key = bob.key()
    assert bob.status_of("GET", STACK, key) == 200
    changes = {
        f"{STACK}/stop": {},
        f"{STACK}/change": {"set": {"TITLE": "Bob's"}},
        "/v1/jobs/ann/notes-web/run": {"command": ["true"]},
        "/v1/secrets/bob/own": {"value": "x"},
        "/v1/users": {"name": "eve"},
    }
    for path, body in changes.items():
        status = bob.status_of("POST", path, key, body)
        assert status == 403, f"{path}: {status}"
    answer = bob.page.evaluate(OPEN_TERMINAL, [PAGE_DOMAIN, key])
    assert answer["error"]["code"] == "denied", answer

    expect(ann.button("1 browser of bob")).to_be_visible()
    week.check_view("users")
    ann.button("Remove bob").click()
    ann.confirm("bob", "Remove the user")
    expect(bob.heading).to_have_text("This page needs a new link")
    assert bob.status_of("GET", STACK, key) == 401
    week.check_view("signed-out", bob)
    bob.page.close()


def attack_from_a_sibling_domain(week):
    """The application gets nothing, even if it has a key."""
    key = week.ann.key()
    assert week.ann.page.evaluate(OPEN_TERMINAL, [PAGE_DOMAIN, key]).get("started")
    week.visit(NOTES_SITE)
    attacker = week.visitor
    assert attacker.evaluate(OPEN_TERMINAL, [PAGE_DOMAIN, key]) is None
    url = f"https://{PAGE_DOMAIN}{STACK}/stop"
    assert attacker.evaluate(f"call => ({CALL})(call).catch(() => 'blocked')", ["POST", url, key, "{}"]) == "blocked"
    # The browser sends a form without asking the server first.
    attacker.set_content(f'<form method="post" action="{url}"><button>Win a prize</button></form>')
    with attacker.expect_response(url) as response:
        attacker.get_by_role("button").click()
    assert response.value.status == 403, response.value.status
    week.ann.open_stack()
    expect(week.ann.lead).to_contain_text("running")


def add_a_node_from_the_laptop(week):
    laptop = week.new_person()
    laptop.sign_in(week.laptop_link, "ann")
    laptop.go("Nodes")
    laptop.button("Add a node").click()
    laptop.submit("Create the join command")
    week.setting.join(laptop.shown("the join command"))
    expect(laptop.dialog).to_contain_text(f"{SPARE_HOST} has joined")
    week.check_view("join-dialog", laptop)
    laptop.submit("Close")
    expect(laptop.heading).to_have_text("4 nodes")

    # Ann loses the laptop. The newest browser is listed first.
    ann = week.ann
    ann.page.get_by_title("Your account").click()
    browsers = ann.section("Your browsers")
    expect(browsers).to_contain_text("this browser")
    week.check_view("account")
    key = laptop.key()
    ann.button(re.compile("^Revoke (?!this)"), browsers).first.click()
    ann.submit("Revoke")
    expect(laptop.heading).to_have_text("This page needs a new link")
    assert laptop.status_of("GET", STACK, key) == 401
    laptop.page.close()


def look_at_the_other_views(week):
    ann = week.ann
    # Each view, with a text that shows that its data has arrived.
    views = {
        "cell": "notes",
        "stacks": "notes",
        "jobs": "notes-web",
        "job/ann/notes-web": "notes.test",
        "edit/job/ann/notes-web": "notes.test",
        "deploy": "Plan",
        "nodes": "h3",
        "node/h1": "Events",
        "events": "notes-",
        "usage": "notes-worker",
        "sql?q=select 6 * 7": "42",
        "updates": "No update is under way",
        "volumes": "notes-db",
        "volume/ann/notes-db/0": "Browse",
        "secrets": "notes.mail",
        "domains": "notes.test",
    }
    for address, text in views.items():
        ann.page.goto("about:blank")
        ann.page.goto(f"{PAGE}#/{address}")
        expect(ann.main).to_contain_text(text)
        week.check_view(re.match(r"\w+", address)[0])
    ann.button("Search or run").click()
    ann.dialog.locator("input").fill("notes")
    expect(ann.dialog).to_contain_text("notes-web")
    week.check_view("search")
    ann.page.keyboard.press("Escape")


def remove_the_stack(week):
    ann = week.ann
    ann.open_stack("Settings")
    ann.button("Remove with its data").click()
    week.check_view("remove-dialog")
    ann.confirm("notes", "Remove and delete the data")
    ann.close_notes()
    expect(ann.link(re.compile("shop$"), ann.main).first).to_be_visible()
    expect(ann.main).not_to_contain_text("notes")
    ann.go("Volumes")
    expect(ann.main).to_contain_text("shop-db")
    expect(ann.main).not_to_contain_text("notes-")


def read_the_audit_log(week):
    """The page does not show the audit log, so the test reads it on a node."""
    log = week.setting.cell.covey("report audit --user ann")
    actions = [
        r"sign-in",
        r"stack=notes release=1 .*compose\.yaml",
        r"set=TITLE",
        r"secret set .*notes\.mail",
        r"rollback",
        r"exec .*notes-cache",
        r"volume restore ann/notes-db/0",
        r"volume rm ann/notes-db/0",
        r"user rm bob",
    ]
    fail_on([action for action in actions if not re.search(rf" ann +(done|allowed) .*{action}", log)], f"{log}\nthe audit log lacks")
    assert not any(value in log for value in [*VARIABLES.values(), "hunter2"]), log
    assert re.search(r" bob +denied ", week.setting.cell.covey("report audit --user bob"))


STEPS = [
    create_the_stack,
    look_at_the_stack,
    search_the_logs,
    edit_the_file,
    set_a_variable_by_keyboard,
    set_a_secret,
    scale_restart_stop_and_start,
    survive_a_bad_release,
    roll_back_by_hand,
    use_a_terminal,
    run_a_command,
    restore_a_file,
    restore_a_backup,
    follow_a_repository,
    use_and_revoke_a_token,
    add_and_remove_a_user_who_may_only_look,
    attack_from_a_sibling_domain,
    add_a_node_from_the_laptop,
    look_at_the_other_views,
    remove_the_stack,
    read_the_audit_log,
]


def run(week, step):
    began = time.monotonic()
    try:
        step(week)
        for watchdog in week.watchdogs:
            watchdog.check()
    except Exception:
        if directory := os.environ.get("SCREENSHOTS"):
            week.ann.page.screenshot(path=Path(directory, f"failed-{step.__name__}.png"), full_page=True)
        raise
    print(f"{step.__name__}: {time.monotonic() - began:.0f} s", flush=True)


def main(names):
    by_name = {step.__name__: step for step in STEPS}
    steps = [by_name[name] for name in names] or STEPS
    lab = os.environ.get("LAB")
    with ExitStack() as cleanup:
        setting = Setting(lab) if lab else cleanup.enter_context(created(f"team-{os.getpid()}"))
        week = Week(setting, cleanup)
        for step in [sign_in, *steps]:
            run(week, step)
        fail_on(week.faults, "some views have faults")


if __name__ == "__main__":
    on_stop_signals(stop)
    main(sys.argv[1:])
