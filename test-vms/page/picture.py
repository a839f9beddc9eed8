"""picture.py FILE LAB: takes the README's picture of the page. `make picture` lets the demo call this halfway.

It gives the demo's cell some load, a job that fails and an update that waits, and lets the graphs fill."""

import os
import sys
import time

from harness import Lab, chromium, expect, new_context

FILL_SECONDS = int(os.environ.get("FILL_SECONDS", 600))


def main(file, name):
    lab = Lab(name)
    fails = ["/busybox", "sh", "-c", "echo 'cannot open /etc/mailer.conf' >&2; exit 2"]
    task = {"image": "file:///bin/busybox", "command": fails, "cpu": "50m", "memory": "16MiB"}
    lab.run({"name": "mailer", "band": "production", "task": task})
    lab.covey("set", "web", 'update.stages=[2,"approve"]', "task.env.THEME=autumn")
    with chromium() as browser, lab.ui("h1") as link:
        page = new_context(browser, 1360, 700, device_scale_factor=1.5).new_page()
        page.goto(link)
        expect(page.locator(".problems")).to_contain_text("covey promote")
        for job, cores, mib in [("web", 0.06, 30), ("shop", 0.25, 320)]:
            for task in lab.covey("tasks", job)["items"]:
                url = f"http://{task['address']}:{task['ports']['http']}"
                wave = f"wave?low={cores / 4}&high={cores}&period={140 + 25 * task['index']}&seconds=3600"
                lab.control("exec", "h1", "--", "curl", "-fsS", f"{url}/{wave}", f"{url}/alloc?mib={mib}")
        print(f"waiting {FILL_SECONDS} s for the graphs to fill", flush=True)
        page.get_by_role("button", name="10 min").click()
        time.sleep(FILL_SECONDS)
        page.screenshot(path=file)
    print(f"wrote {file}")


main(*sys.argv[1:])
