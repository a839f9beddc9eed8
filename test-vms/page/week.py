"""A team's week on three hosts, in a real browser. It runs on a new lab, or on the lab $LAB that setting.py keeps."""

import os
import unittest

from harness import expect, new_context
from setting import NOTES_URL, Setting, created, on_stop_signals, stop


def setUpModule():
    global setting, browser
    if name := os.environ.get("LAB"):
        setting = Setting(name)
    else:
        setting = unittest.enterModuleContext(created(f"team-{os.getpid()}"))
        setting.deploy_notes()
    browser = unittest.enterModuleContext(setting.chromium())


class Week(unittest.TestCase):
    def test_the_application_answers_on_its_port_and_its_domain(self):
        page = self.enterContext(new_context(browser)).new_page()
        for url in (NOTES_URL, "https://notes.test/"):
            page.goto(url)
            expect(page.locator("body")).to_contain_text("the first note")


if __name__ == "__main__":
    on_stop_signals(stop)
    try:
        unittest.main()
    finally:
        # After a signal, unittest does not clean up.
        unittest.doModuleCleanups()
