"""screenshots.py DIRECTORY LAB: adds sample jobs to a lab, and saves their views at desktop and phone size for review."""

import sys
import tempfile

from harness import Lab, chromium, expect, new_context
from sample import fake_domains, populate

SIZES = {"desktop": {"width": 1440, "height": 500}, "phone": {"width": 390, "height": 844}}
# Each view, and a text that it shows once it has loaded.
VIEWS = {
    "jobs": "past run",
    "job/root/wiki-app": "task 1 is up",
    "job/root/importer": "Why importer",
    "volumes": "pages",
    "volume/root/wiki-db/0": "covey volume restore",
    "secrets": "wiki-password",
    "domains": "wiki.example.org",
    "users": "ann",
}


def main(directory, name):
    lab = Lab(name)
    populate(lab)
    with tempfile.TemporaryDirectory() as store, chromium() as browser, lab.ui("h1") as link:
        context = new_context(browser)
        fake_domains(context)
        page = context.new_page()
        page.goto(link)
        expect(page.locator(".jobs tr", has_text="wiki-db")).to_contain_text("1/1")
        with tempfile.NamedTemporaryFile("w") as password:
            print("only for screenshots", file=password, flush=True)
            lab.covey("volume", "store", "set", store, "--password-file", password.name)
        lab.covey("volume", "backup", "wiki-db/0")
        for view, text in VIEWS.items():
            page.evaluate("view => location.hash = `#/${view}`", view)
            expect(page.locator(f'main > [data-key="{view}"]')).to_contain_text(text)
            expect(page.locator(".skeleton")).to_have_count(0)
            for device, size in SIZES.items():
                page.set_viewport_size(size)
                page.screenshot(path=f"{directory}/{device}-{view.replace('/', '-')}.png", full_page=True)
        lab.covey("volume", "store", "rm")


main(*sys.argv[1:])
