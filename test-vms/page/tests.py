"""The page in a real browser, against the cell of three hosts of the lab $LAB. The scenario `page` runs this file."""

import gzip
import json
import os
import re
import shlex
import time
import unittest
from pathlib import Path
from urllib.parse import quote, unquote

from harness import TIMEOUT_MS, Lab, change_summaries, check_view, chromium, expect, go, new_context
from sample import VIEWS as SAMPLE_VIEWS
from sample import fake_domains, file_name, populate, run_compose, run_many

HOSTILE = """<img src=x onerror="document.title='owned'">"""
LAB = Lab(os.environ["LAB"])
VIEWS = ["cell", "jobs", "job/root/talker", "task/root/talker/0", "nodes", "node/h1", "events", "usage", "sql", "updates"]
MAX_FIRST_VIEW_BYTES = 150_000
# A class name of CodeMirror, and one of xterm.js.
LARGE_LIBRARIES = [b"cm-scroller", b"xterm-helper-textarea"]

# Writes terminal codes and markup, then numbered lines. It exits with 3 once the file /end exists.
TALK = r"""
printf '\033[1;31mred\033[0m \033]0;title\007plain\033[2J \033]8;;http://x\033\\link\n%s\n' "$MARKUP"
echo 'ERROR on stderr' >&2
until [ -e /end ]; do echo "line $((n += 1))"; /busybox sleep 0.2; done
echo 'last words'; exit 3
"""


def service(name, task=None, **keys):
    small = {"image": "hello:1", "cpu": "100m", "memory": "64MiB", "ports": ["http"], "settle": "0s", "grace": "1s"}
    return {"name": name, "band": "batch", "task": small | (task or {}), **keys}


def setUpModule():
    global browser
    talker = {"image": "file:///bin/busybox", "ports": [], "command": ["/busybox", "sh", "-c", TALK.replace("$", "$$")]}
    LAB.run(service("talker", talker | {"env": {"MARKUP": HOSTILE, "TOKEN": "secret-value"}}), "--wait")
    metrics = {"metrics": {"http": "/metrics", "port": "http"}}
    gate = {"metric": "http_requests_total", "above": 1_000_000, "for": "1s"}
    LAB.run(service("web", metrics, count=2, update={"stages": [1, "approve"], "watch": "2s", "gate": gate}), "--wait")
    LAB.run(service("picky", require=["disk=ssd"]))
    LAB.covey("set", "web", "task.env.NEW=yes")
    # So that the view of h1 has the name of talker, wherever that runs.
    LAB.covey("label", "h1", "mark=talker")
    # Wider than a phone, as the names of some CPUs are.
    LAB.covey("label", "h1", "long=" + "x" * 60)
    browser = unittest.enterModuleContext(chromium())


def region(page, name):
    return page.get_by_role("region", name=name, exact=True)


def press(scope, name):
    scope.get_by_role("button", name=name, exact=True).click()


def search(page, text):
    page.keyboard.press("/")
    page.get_by_role("combobox").fill(text)
    page.keyboard.press("Enter")


def line_numbers(page):
    return [int(number) for number in re.findall(r"^line (\d+)$", page.get_by_role("log").inner_text(), re.M)]


def expect_more_lines(page, host="h1"):
    """Waits for a line that the task has yet to write. The page's own last line may be old while the log still loads."""
    written = LAB.control("exec", host, "--", "covey", "logs", "talker/0", "--tail", "5")
    last = int(re.findall(r"^line (\d+)$", written, re.M)[-1])
    expect(page.get_by_role("log")).to_contain_text(f"line {last + 2}")


class PageTest(unittest.TestCase):
    """Each test has its own browser profile, and fails on an exception or a violation of the page's policy."""

    def setUp(self):
        self.context = new_context(browser, timezone_id="Asia/Tokyo", permissions=["clipboard-read", "clipboard-write"])
        self.addCleanup(self.context.close)
        self.errors = []
        self.context.on("weberror", lambda error: self.errors.append(error.error.stack))
        self.context.on("console", lambda message: self.errors.append(message.text))

    def tearDown(self):
        self.assertEqual([error for error in self.errors if not error.startswith("Failed to load resource")], [])

    def open(self, host="h1", *options):
        self.link = self.enterContext(LAB.ui(host, *options))
        page = self.context.new_page()
        page.goto(self.link)
        page.wait_for_selector(".verdict")
        return page

    def expect_equal(self, page, left, right):
        """Waits until two functions return the same."""
        deadline = time.monotonic() + TIMEOUT_MS / 1000
        while (pair := (left(), right()))[0] != pair[1] and time.monotonic() < deadline:
            page.wait_for_timeout(100)
        self.assertEqual(*pair)


class Step1Reading(PageTest):
    def test_a_file_that_fails_to_load_is_requested_again(self):
        self.context.route("**/chunk-*.js", lambda route: route.abort("connectionreset"), times=1)
        expect(self.open().locator(".fresh")).to_have_text("live")

    def test_the_first_view_is_small_and_the_policy_forbids_eval_and_inline_scripts(self):
        requests = []
        self.context.on("request", lambda request: "/v1/stream" in request.url or requests.append(request))
        page = self.open()
        # The page loads the search ahead of its use. That counts too.
        page.keyboard.press("/")
        expect(page.get_by_role("combobox")).to_be_visible()
        expect(page.locator(".graph .end.limit")).to_have_count(2)
        bodies = {request.url: request.response().body() for request in list(requests)}
        self.assertLessEqual(sum(len(gzip.compress(body)) for body in bodies.values()), MAX_FIRST_VIEW_BYTES)
        scripts = {url: body for url, body in bodies.items() if url.endswith(".js")}
        self.assertTrue(scripts)
        self.assertEqual([url for url, body in scripts.items() if any(name in body for name in LARGE_LIBRARIES)], [])

        page.evaluate("""() => {
            window.blocked = [];
            addEventListener('securitypolicyviolation', event => blocked.push(event.blockedURI));
            document.head.append(Object.assign(document.createElement('script'), { text: 'window.ran = true' }));
            // The policy does not apply to the call that Playwright itself makes.
            setTimeout(() => { try { eval('window.ran = true'); } catch {} });
        }""")
        self.expect_equal(page, lambda: page.evaluate("[blocked.sort(), 'ran' in window]"), lambda: [["eval", "inline"], False])
        self.errors[:] = [error for error in self.errors if "Content Security Policy" not in error]

    def test_a_log_is_shown_as_text_without_terminal_codes(self):
        page = self.open()
        go(page, "task/root/talker/0")
        lines = page.locator(".log > div")
        for typed, line in [("red plain", "red plain link"), ("<IMG", HOSTILE)]:
            page.get_by_role("searchbox").fill(typed)
            expect(lines).to_have_text([line])
        page.get_by_role("searchbox").fill("")
        page.get_by_role("link", name="stderr").click()
        expect(lines).to_have_text(["ERROR on stderr"])
        expect(lines).to_have_attribute("data-time", re.compile(r"\d\d:\d\d:\d\d"))
        expect(region(page, "Facts")).to_contain_text("TOKEN")
        self.assertNotIn("secret-value", page.content())

    def test_a_hostile_job_name_is_refused_and_would_be_shown_as_text(self):
        self.assertRaisesRegex(RuntimeError, "name", LAB.run, service(HOSTILE))
        rename = Path(__file__).with_name("rename.js").read_text()
        self.context.add_init_script(f"({rename})('talker', {json.dumps(HOSTILE)})")
        page = self.open()
        for view in [view for view in VIEWS if view not in ("nodes", "sql", "updates")]:
            go(page, view.replace("talker", quote(HOSTILE)))
            expect(page.locator("main").get_by_text(HOSTILE).filter(visible=True).first).to_be_visible()
            self.assertEqual(page.locator("img, [onerror]").count(), 0, view)
        # Search finds the job, but the page builds no command from such a name.
        page.keyboard.press("/")
        page.get_by_role("combobox").fill("img")
        expect(page.get_by_role("option").locator(".mono")).to_have_text([HOSTILE])
        self.assertEqual(page.locator("img, [onerror]").count(), 0)
        page.keyboard.press("Escape")
        search(page, "restart web/0")
        expect(page.locator("dialog[open]")).to_contain_text("1 task would restart")
        expect(page.locator(".equal")).to_have_text("covey restart web/0")

    def test_keys_reach_rows_pages_search_and_settings(self):
        page = self.open()
        heading, keys = page.locator("h1"), page.keyboard
        expect(page.locator(".problems li").first).to_contain_text("picky")
        keys.type("jjkc")
        expect(page.locator(".toast")).to_contain_text("Copied")
        copied = page.evaluate("navigator.clipboard.readText()")
        expect(page.locator(".problems .command code").first).to_have_text(copied)
        for typed, title in [("\n", "picky"), ("u", "Jobs"), ("gn", "3 nodes"), ("/logs talk\n", "talker/0"),
                             ("u", "talker"), ("ge", "Events")]:
            keys.type(typed)
            expect(heading).to_have_text(title)
        hour = lambda: int(page.locator(".events time").last.inner_text()[-8:-6])
        in_tokyo = hour()
        keys.type("zt?")
        self.expect_equal(page, hour, lambda: (in_tokyo - 9) % 24)
        expect(page.locator("body")).to_have_css("background-color", "rgb(16, 19, 21)")
        expect(page.locator("dialog[open]")).to_contain_text("next row")

    def test_keys_may_be_faster_than_the_events_of_the_browser(self):
        page = self.open()
        # A busy browser delivers keys before `hashchange` and `close`.
        type_at_once = """async keys => {
            const changed = new Promise(done => addEventListener('hashchange', () => done()));
            for (const key of keys) {
                document.activeElement.dispatchEvent(new KeyboardEvent('keydown', { key, bubbles: true }));
                // Between two real keys, microtasks run too.
                await null;
            }
            await changed;
        }"""
        page.evaluate(type_at_once, ["g", "n", "/"])
        self.assertEqual(page.locator("dialog[open]").count(), 1)
        page.keyboard.type("logs talk")
        page.evaluate(type_at_once, ["Enter", "u", "?"])
        expect(page.locator("h1")).to_have_text("talker")
        expect(page.locator("dialog[open]")).to_contain_text("next row")
        page.go_back()
        expect(page.locator("dialog")).to_have_count(0)

    def test_no_view_is_wider_than_a_phone_and_a_read_only_session_has_no_button_for_changes(self):
        page = self.open("h2", "--read-only")
        # The label of each button that changes something ends like this.
        changes = page.get_by_role("button", name=re.compile("…$"))
        for view in VIEWS:
            go(page, view)
            self.assertEqual(changes.all_inner_texts(), [], view)
            page.set_viewport_size({"width": 390, "height": 844})
            self.expect_equal(page, lambda: (view, page.evaluate("document.body.scrollWidth")), lambda: (view, 390))
        expect(page.locator(".top .user")).to_contain_text("read-only")

    def test_tabs_share_the_key_and_one_stream(self):
        streams = []
        self.context.on("request", lambda request: "/v1/stream" in request.url and streams.append(request.frame.page))
        first = self.open()
        second = self.context.new_page()
        second.goto(first.url + "task/root/talker/0")
        expect_more_lines(second)
        self.assertEqual(set(streams), {first})
        with second.expect_request(lambda request: "/v1/stream" in request.url) as taken_over:
            first.close()
        # The new leader continues the log. If it started again, the view would jump back to the oldest lines.
        self.assertRegex(unquote(taken_over.value.url), r"/logs\?[^/]*&after=")
        expect_more_lines(second)
        numbers = line_numbers(second)
        self.assertEqual(numbers, list(range(numbers[0], numbers[-1] + 1)))
        second.evaluate("sessionStorage.clear()")
        second.goto(self.link)
        expect(second.locator("h1")).to_have_text("This page needs a new link")

    def test_a_new_tab_accepts_a_key_that_arrives_late(self):
        first = self.open()
        first.evaluate("""() => {
            const post = BroadcastChannel.prototype.postMessage;
            const released = new Promise(release => window.release = release);
            BroadcastChannel.prototype.postMessage = async function (message) {
                if (message.key) await released;
                post.call(this, message);
            };
        }""")
        second = self.context.new_page()
        second.goto(first.url)
        expect(second.locator("h1")).to_have_text("This page needs a new link")
        first.evaluate("release()")
        expect(second.locator(".fresh")).to_have_text("live")

    def test_the_map_finds_a_node_and_asks_what_if(self):
        change_summaries(self.context, """({ map }) => {
            map.racks.push({ zone: 'far', rack: 'lost', nodes: 20 });
            map.state += 'g'.repeat(20);
            for (const column of ['name', 'cpu', 'memory', 'tasks']) map[column].push(...Array(20).fill('0'));
        }""")
        page = self.open()
        expect(page.locator(".map")).to_contain_text("20 gone")
        node = LAB.covey("task", "talker/0")["node"]
        rack = page.locator(".rack", has_text=node.replace("h", "r"))
        rack.click()
        expect(page.locator("dialog[open]")).to_contain_text(re.compile(r"talker/0\s+would move to h\d"))
        page.keyboard.press("Escape")
        page.locator(".map .sized").click(position={"x": int(rack.get_attribute("x")) + 5, "y": 5})
        expect(page.locator("h1")).to_have_text(node)

    def test_an_update_shows_its_gate_and_what_an_abort_would_do(self):
        page = self.open()
        go(page, "updates")
        expect(page.locator(".spark title")).to_contain_text("the limit is 1000000")
        expect(page.locator(".spark circle")).to_have_count(1)
        press(page, "Abort…")
        expect(page.locator("dialog[open]")).to_contain_text("1 task would restart.")

    def test_sql_runs_examples_and_typed_statements(self):
        page = self.open("h2", "--read-only")
        page.keyboard.type("gs")
        box, result = page.get_by_role("textbox", name="Statement"), region(page, "Result")
        page.get_by_role("link", name="Who preempts whom").click()
        expect(box).to_have_value(re.compile("kind = 'preempted'"))
        expect(result.locator("th")).to_have_text(["caused_by", "victim", "times"])
        box.fill("")
        # Among these are keys of the page.
        box.press_sequentially("select job / 2 from nope")
        page.get_by_role("link", name="events", exact=True).click()
        expect(region(page, "Tables")).to_contain_text("caused_by")
        press(page, "Run")
        expect(result.get_by_role("alert")).to_contain_text("o such table: nope")
        quoted = HOSTILE.replace("'", "''")
        statement = f"select distinct job, '{quoted}' as text from events where kind = 'submitted' order by job"
        box.fill(statement)
        box.press("Control+Enter")
        expect(result.locator("td")).to_have_text([cell for job in ("picky", "talker", "web") for cell in (job, HOSTILE)])
        self.assertEqual(page.locator("img, [onerror]").count(), 0)
        self.assertEqual(shlex.split(result.locator("code").inner_text()), ["covey", "report", "sql", statement])
        page.set_viewport_size({"width": 390, "height": 844})
        self.expect_equal(page, lambda: page.evaluate("document.body.scrollWidth"), lambda: 390)
        page.reload()
        expect(box).to_have_value(statement)
        expect(result).to_contain_text("3 rows")

    def test_a_job_shows_its_log_and_definition_and_empty_lists_say_so(self):
        page = self.open()
        go(page, "job/root/talker")
        expect(page.get_by_role("log")).to_contain_text("line ")
        expect(region(page, "Definition")).to_contain_text("TOKEN = (hidden)")
        self.assertNotIn("secret-value", page.content())
        for view in ["volumes", "secrets", "domains"]:
            go(page, view)
            expect(page.locator("main")).to_contain_text(f"No {view} yet")

    def test_notes_of_doctor_are_no_problems(self):
        change_summaries(self.context, """cell => cell.notes = [
            { ...cell.problems[0], kind: 'finding', severity: 'note', cause: 'versions differ' }]""")
        page = self.open()
        page.get_by_role("link", name="1 note of covey cell doctor").click()
        expect(page.get_by_role("list", name="Notes")).to_contain_text("Versions differ")

    def test_two_nodes_show_the_same(self):
        pages = [self.open("h2"), self.open("h3")]
        # Without what changes from second to second.
        content = """() => {
            const main = document.querySelector('main').cloneNode(true);
            main.querySelectorAll('time, .log, .graph, .gauge, .meter').forEach(element => element.remove());
            return main.textContent.replace(/\\s+/g, ' ');
        }"""
        for view, known in [("cell", "disk=ssd"), ("job/root/web", "created it"), ("updates", "v1 → v2")]:
            for page in pages:
                go(page, view)
                expect(page.locator("main")).to_contain_text(known)
            self.expect_equal(pages[0], lambda: pages[0].evaluate(content), lambda: pages[1].evaluate(content))


class Step2Changing(PageTest):
    def test_each_view_says_that_the_cell_is_frozen(self):
        page = self.open()
        notice = page.locator(".notice", has_text="The cell is frozen")
        LAB.covey("freeze", "--for", "1h")
        for view in VIEWS:
            go(page, view)
            expect(notice).to_contain_text("until")
        LAB.covey("thaw")
        expect(notice).to_have_count(0)

    def test_a_dialog_shows_the_dry_run_and_does_not_overwrite_another_change(self):
        page = self.open()
        dialog = page.locator("dialog")
        go(page, "job/root/picky")
        press(page, "Scale…")
        dialog.get_by_label("Number of tasks").fill("3")
        expect(dialog).to_contain_text("3 tasks would wait")
        expect(dialog).to_contain_text("covey scale picky 3")
        self.assertEqual(LAB.covey("job", "picky")["count"], 1)
        LAB.covey("scale", "picky", "2")
        press(dialog, "Apply")
        expect(dialog.locator("p.bad")).to_contain_text("changed")
        dialog.get_by_label("Number of tasks").fill("1")
        expect(dialog).to_contain_text("covey scale picky 1")
        press(dialog, "Apply")
        expect(page.locator(".toast")).to_contain_text("Done")
        expect(region(page, "Events")).to_contain_text("root scaled it to 1 (from the page, through h1)")
        self.assertEqual(LAB.covey("job", "picky")["count"], 1)

    def test_the_button_of_a_fix_previews_it_and_solves_the_problem(self):
        page = self.open()
        dialog = page.locator("dialog[open]")
        for view, command, button, effect in [
            ("cell", "covey job promote", "Promote…", "1 task would restart"),
            ("job/root/picky", "covey node label", "Label the node…", "picky/0 would"),
        ]:
            go(page, view)
            fix = page.locator(".remedy", has_text=command).first
            press(fix, button)
            expect(dialog).to_contain_text(effect)
            expect(dialog.locator(".equal")).to_have_text(fix.locator(".command code").inner_text())
            press(dialog, "Apply")
            expect(page.locator(".toast")).to_contain_text(command)
        go(page, "cell")
        try:
            expect(page.locator("h1")).to_have_text("Nothing is wrong")
        except AssertionError as error:
            error.add_note(f"The page shows:\n{page.locator('main').inner_text()}")
            raise

    def test_the_list_leads_to_a_task_with_graph_log_events_and_exit_cause(self):
        page = self.open("h2")
        for link in ["Jobs", "talker", "talker/0"]:
            page.get_by_role("link", name=link, exact=True).first.click()
            expect(page.locator("h1")).to_have_text(link)
        expect(page.locator(".graph .end.limit")).to_have_text(["request 0.10", "request 64 MiB"])
        expect_more_lines(page)
        Path(f"/proc/{LAB.covey('task', 'talker/0')['pid']}/root/end").touch()
        expect(region(page, "Runs").locator("tr")).to_contain_text(["runs", "exited with code 3"])
        expect(region(page, "Events")).to_contain_text("exited with code 3")
        expect(page.locator(".graph .event.bad")).to_have_count(2)
        page.get_by_role("link", name="run before").click()
        expect(page.locator(".log > .stdout").last).to_have_text("last words")
        for label, span in [("1 d", "day"), ("1 w", "week")]:
            with page.expect_response(re.compile(f"span={span}")) as answer:
                press(page, label)
            self.assertTrue(answer.value.ok)
            expect(page.get_by_role("button", name=label)).to_have_attribute("aria-pressed", "true")


@unittest.skipUnless(os.environ.get("SLOW_PAGE_TESTS"), "slow: run by make long")
class Step2Editing(PageTest):
    STORE = """name: store
services:
  web:
    image: hello:1
    stop_grace_period: 1s
    environment:
      TOKEN: secret-value
  worker:
    image: hello:1
    scale: 0
"""
    JOB = 'name = "till"\ncount = 0\n[task]\nimage = "hello:1"\nenv = { TOKEN = "secret-value" }\n'

    def plan(self, page, file, text, expected):
        page.get_by_role("textbox", name=file).fill(text)
        expect(region(page, "Plan")).to_contain_text(expected)

    def text_of(self, page, expected):
        expect(page.locator(".cm-content")).to_contain_text(expected)
        return "\n".join(page.locator(".cm-line").all_text_contents())

    def open_stack(self, page):
        go(page, "job/root/store-web")
        page.get_by_role("link", name="Edit stack").click()
        return self.text_of(page, "worker")

    def variables(self, job):
        return LAB.covey("job", job, "--show-env")["document"]["task"]["env"]

    def test_a_stack_is_created_and_edited_and_the_second_editor_keeps_their_text(self):
        first = self.open()
        first.get_by_role("link", name="New stack").click()
        self.plan(first, "compose.yaml", self.STORE + "    env_file: /etc/passwd\n", "Cannot read /etc/passwd")
        expect(first.get_by_role("list", name="Errors").get_by_role("button")).to_have_text("compose.yaml:11")
        expect(first.locator(".cm-lintRange-error")).to_contain_text(["/etc/passwd"])
        expect(first.get_by_role("button", name="Create")).to_be_disabled()
        self.plan(first, "compose.yaml", self.STORE, "store-web new")
        press(first, "Create")
        expect(region(first, "Services")).to_contain_text("1/1")

        # This session is on another node, and has never seen the Compose file.
        second = self.open("h2")
        second_text = self.open_stack(second).replace("      TOKEN:", "      SECOND: two\n      TOKEN:")
        self.plan(second, "compose.yaml", second_text, "task.env.SECOND")
        first_text = self.open_stack(first).replace("    scale: 0", "    scale: 0\n    environment: {FIRST: one}")
        self.plan(first, "compose.yaml", first_text, "task.env")
        # Otherwise the second editor could learn of the other release before it tries its own.
        second.route("**/source", lambda route: route.abort())
        press(first, "Release")
        expect(region(first, "Services")).to_be_visible()

        with second.expect_response(lambda response: response.status == 409):
            press(second, "Release")
        second.unroute("**/source")
        conflict = region(second, "Changed while you were editing")
        expect(conflict.locator("ins")).to_contain_text(["FIRST"])
        second.reload()
        self.assertEqual(self.text_of(second, "SECOND"), second_text)
        press(conflict, "Merge their changes")
        press(second, "Release")
        expect(region(second, "Services")).to_be_visible()
        self.assertEqual(self.variables("store-web"), {"SECOND": "two", "TOKEN": "secret-value"})
        self.assertEqual(self.variables("store-worker"), {"FIRST": "one"})

    def test_a_job_file_is_deployed_and_its_hidden_values_outlast_an_edit(self):
        page = self.open()
        go(page, "jobs")
        page.get_by_role("link", name="Deploy", exact=True).click()
        self.plan(page, "Definition", self.JOB, "till new")
        press(page, "Apply")
        expect(region(page, "Applied")).to_contain_text("till was created")
        go(page, "job/root/till")
        page.get_by_role("link", name="Edit", exact=True).click()
        text = self.text_of(page, "TOKEN")
        self.assertNotIn("secret-value", text)
        self.plan(page, "Definition", text.replace("TOKEN =", 'FIRST = "1"\nTOKEN ='), "task.env.FIRST")
        press(page, "Apply")
        expect(region(page, "Applied")).to_contain_text("till was changed")
        self.assertEqual(self.variables("till"), {"FIRST": "1", "TOKEN": "secret-value"})


class Step3Faults(PageTest):
    def test_the_page_outlasts_a_restart_an_upgrade_and_the_loss_of_the_majority(self):
        busy = [LAB.covey("task", "talker/0")["node"], LAB.covey("cell")["placer"]]
        host, *others = sorted(["h1", "h2", "h3"], key=busy.count)
        change_summaries(self.context, "cell => cell.pages = { other: 'other.example:7412', bad: 'x/#@y:1' }")
        page = self.open(host)
        go(page, "task/root/talker/0")
        expect_more_lines(page)
        LAB.control("kill", host)
        expect(page.locator("main.offline .notice")).to_contain_text("keeps trying")
        expect(page.locator(".notice a")).to_have_attribute("href", "https://other.example:7412/#/task/root/talker/0")
        expect(page.get_by_role("button", name="Restart…")).to_be_disabled()
        LAB.control("start", host)
        expect(page.locator(".fresh")).to_have_text("live")
        expect_more_lines(page, others[0])
        numbers = line_numbers(page)
        self.assertEqual(numbers, list(range(numbers[0], numbers[-1] + 1)))

        # One answer comes from another build, as after an upgrade.
        page.route("**/v1/series?span=week*", lambda route: route.fulfill(status=503, headers={"Covey-Build": "next"}))
        with page.expect_event("load"):
            press(page, "1 w")
        expect_more_lines(page)

        go(page, "cell")
        for other in others:
            LAB.control("kill", other)
        expect(page.locator("h1")).to_have_text("No majority")
        go(page, "job/root/web")
        expect(page.get_by_role("button", name="Scale…")).to_be_disabled()


@unittest.skipUnless(os.environ.get("SLOW_PAGE_TESTS"), "slow: run by make long")
class Step2Sample(PageTest):
    @classmethod
    def setUpClass(cls):
        populate(LAB)

    def expect_to_fit_a_phone(self, page):
        page.set_viewport_size({"width": 390, "height": 844})
        self.expect_equal(page, lambda: page.evaluate("document.body.scrollWidth"), lambda: 390)

    def test_every_view_is_accessible_and_fits_a_phone(self):
        fake_domains(self.context)
        page = self.open()
        faults = []
        for view, text in SAMPLE_VIEWS.items():
            try:
                go(page, view)
                expect(page.locator("main")).to_contain_text(text)
                check_view(page, file_name(view))
            except AssertionError as error:
                faults.append(f"{view}: {error}")
        self.assertFalse(faults, "\n".join(faults))

    def test_jobs_are_grouped_and_show_their_definition_and_all_logs(self):
        page = self.open()
        go(page, "jobs")
        expect(page.locator(".group", has_text="wiki")).to_have_text("wiki stack")
        expect(page.locator(".depth1", has_text="wiki-")).to_have_count(2)
        page.get_by_role("link", name="1 past run").click()
        expect(page.locator("tr:has([aria-expanded]) + tr")).to_contain_text("report.1")
        go(page, "job/root/wiki-app")
        expect(region(page, "About")).to_contain_text("busybox")
        expect(region(page, "Definition")).to_contain_text("TOKEN = (hidden)")
        self.assertNotIn("secret-value", page.content())
        for index in range(2):
            expect(page.get_by_role("log")).to_contain_text(f"/{index} task {index} is up")
        LAB.covey("scale", "wiki-app", "1")
        expect(region(page, "Definition")).to_contain_text("count = 1")
        self.expect_to_fit_a_phone(page)

    def test_lists_show_volumes_secrets_domains_and_quotas(self):
        page = self.open()
        go(page, "domains")
        expect(page.locator("main")).to_contain_text("No domains yet")
        fake_domains(self.context)
        page.reload()
        for name, text in [("Domains", "does not point to this cell"), ("Secrets", "wiki-password"),
                           ("Users", "0.00 of 2.00"), ("Volumes", "pages")]:
            # On a phone, the button also counts the updates that wait for a decision.
            page.get_by_role("button", name=re.compile("^More")).click()
            page.get_by_role("link", name=name, exact=True).click()
            expect(page.locator(".records")).to_contain_text(text)
            self.assertNotIn("hunter2", page.content())
            self.expect_to_fit_a_phone(page)
        page.get_by_role("link", name="wiki-db/0").click()
        expect(region(page, "Backups")).to_contain_text("covey volume store")

    def test_the_view_of_a_failing_job_says_why_and_starts_it_after_a_stop(self):
        page = self.open()
        go(page, "job/root/importer")
        expect(page.locator(".lead .state")).to_have_text("failing")
        expect(region(page, "Diagnosis of importer")).to_contain_text("no such file: import.conf")
        LAB.covey("stop", "importer")
        press(page, "Start…")
        press(page.locator("dialog[open]"), "Apply")
        expect(page.locator(".toast")).to_contain_text("Done: covey start importer")
        expect(page.get_by_role("button", name="Stop…")).to_be_visible()


@unittest.skipUnless(os.environ.get("SLOW_PAGE_TESTS"), "slow: run by make long")
class Step2Crowd(PageTest):
    """More jobs and stacks than any list shows."""

    STACKS = 250
    # With the three jobs of every test and the one of `zoo`, this makes 1,000, which is the default quota.
    SINGLE_JOBS = 496
    MAX_ELEMENTS = 10_000

    @classmethod
    def setUpClass(cls):
        stacks = [f"app{number:03}" for number in range(cls.STACKS)]
        members = [service(f"{stack}-{part}", count=0, labels={"stack": stack}) for stack in stacks for part in ("db", "web")]
        run_many(LAB, members + [service(f"job{number:03}", count=0) for number in range(cls.SINGLE_JOBS)])
        run_compose(LAB, "name: zoo\nservices: {keeper: {image: 'hello:1', scale: 0}}")

    def check_size(self, page):
        self.assertLess(page.locator("*").count(), self.MAX_ELEMENTS, page.url)

    def test_the_lists_are_bounded_and_say_what_they_leave_out(self):
        page = self.open()
        expect(region(page, "Other jobs")).to_contain_text(re.compile(r"all 1\s000 jobs"))
        self.check_size(page)
        go(page, "jobs")
        expect(page.locator("main")).to_contain_text(re.compile(r"of 1\s000, worst first"))
        expect(page.locator(".jobs [data-row]").first).to_contain_text("picky")
        self.check_size(page)
        go(page, "stacks")
        expect(region(page, "251 stacks")).to_contain_text("The filter finds the other 51")
        self.check_size(page)
        page.get_by_role("searchbox").fill("zoo")
        page.get_by_role("link", name="zoo").click()
        expect(region(page, "Services")).to_contain_text("keeper")

    def test_search_reaches_any_job_and_stack(self):
        page = self.open()
        for kind, name in [("job", "app000-db"), ("job", "app249-web"), ("job", "job000"), ("job", "job495"), ("stack", "zoo")]:
            page.keyboard.press("/")
            page.get_by_role("combobox").press_sequentially(name)
            expect(page.get_by_role("option").first.locator(".mono")).to_have_text(name)
            self.check_size(page)
            page.keyboard.press("Enter")
            expect(page).to_have_url(re.compile(f"#/{kind}/root/{name}$"))
            expect(region(page, "Definition" if kind == "job" else "Services")).to_be_visible()


if __name__ == "__main__":
    # The classes run in the order of their names: each leaves the cell in another state.
    unittest.main(verbosity=2, failfast=True)
