"""picture.py FILE LAB: takes the README's picture of the page. `make picture` lets the demo call this once its shop runs.

It adds some jobs with a varying load, lets the graphs fill, and checks that the cell is healthy."""

import os
import re
import sys
import time

from harness import Lab, chromium, expect, new_context

FILL_SECONDS = int(os.environ.get("FILL_SECONDS", 600))
# The name, kind and count of each job, and the cores and MiB that each of its tasks requests.
JOBS = [
    ("api", "service", 3, 0.15, 96),
    ("search", "service", 2, 0.2, 256),
    ("mailer", "service", 1, 0.05, 64),
    ("reports", "batch", 4, 0.1, 96),
    ("thumbnails", "batch", 2, 0.05, 64),
]


def add_job(lab, name, kind, count, cores, mib):
    task = {"image": "hello:1", "command": ["/hello", "--listen", ":80"], "cpu": cores, "memory": f"{mib}MiB", "ports": ["http=80"]}
    lab.run({"name": name, "kind": kind, "count": count, "task": task})
    while sum(task["state"] == "running" for task in lab.covey("tasks", name)["items"]) < count:
        time.sleep(1)
    for task in lab.covey("tasks", name)["items"]:
        wave = f"wave?low={cores / 8}&high={cores / 2}&period={140 + 25 * task['index']}&seconds=3600"
        urls = [f"http://{task['address']}/{path}" for path in (wave, f"alloc?mib={mib // 2}")]
        lab.control("exec", "h1", "--", "curl", "-fsS", "--retry", "5", "--retry-connrefused", *urls)


def main(file, name):
    lab = Lab(name)
    for job in JOBS:
        add_job(lab, *job)
    print(f"waiting {FILL_SECONDS} s for the graphs to fill", flush=True)
    time.sleep(FILL_SECONDS)
    with chromium() as browser, lab.ui("h1") as link:
        page = new_context(browser, 1360, 540, device_scale_factor=1.5).new_page()
        page.goto(link)
        page.get_by_role("button", name="10 min").click()
        expect(page.locator(".graph .end.used")).to_have_count(2)
        expect(page.locator(".feed li").first).to_be_visible()
        expect(page.locator(".skeleton")).to_have_count(0)
        # On a busy machine, covey reports the nodes as slow.
        expect(page.locator("h1")).not_to_contain_text(re.compile("broken|waiting"))
        page.screenshot(path=file)
    print(f"wrote {file}")


main(*sys.argv[1:])
