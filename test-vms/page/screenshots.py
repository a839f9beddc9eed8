"""screenshots.py DIRECTORY LAB: adds sample jobs to a lab, and saves their views at desktop and phone size for review."""

import sys
import tempfile

from harness import Lab, chromium, expect, go, new_context
from sample import VIEWS, fake_domains, file_name, populate

SIZES = {"desktop": {"width": 1440, "height": 500}, "phone": {"width": 390, "height": 844}}


def main(directory, name):
    lab = Lab(name)
    populate(lab)
    with tempfile.TemporaryDirectory() as store, chromium() as browser, lab.ui("h1") as link:
        context = new_context(browser)
        fake_domains(context)
        page = context.new_page()
        page.goto(link)
        expect(page.locator(".stack-table tr", has_text="wiki")).to_contain_text("3/3")
        with tempfile.NamedTemporaryFile("w") as password:
            print("only for screenshots", file=password, flush=True)
            lab.covey("volume", "store", store, "--password-file", password.name)
        lab.covey("volume", "backup", "wiki-db/0")
        for view, text in VIEWS.items():
            go(page, view)
            expect(page.locator("main")).to_contain_text(text)
            for device, size in SIZES.items():
                page.set_viewport_size(size)
                page.screenshot(path=f"{directory}/{device}-{file_name(view)}.png", full_page=True)
        lab.covey("volume", "store", "--forget")


main(*sys.argv[1:])
