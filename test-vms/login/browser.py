"""Opens the URL in Chromium, logs in as ann, and prints the final URL, the page and the cookies as JSON. Runs on a public node."""

import json
import shutil
import sys

from playwright.sync_api import sync_playwright

ARGS = ["--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND", "--no-proxy-server", "--disable-gpu"]

with sync_playwright() as playwright:
    context = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=ARGS).new_context(ignore_https_errors=True)
    context.set_default_timeout(60_000)
    page = context.new_page()
    page.goto(sys.argv[1])
    assert page.url.startswith("http://id.test/"), page.url
    page.locator("[name=login]").fill("ann")
    page.locator("[name=password]").fill("anything")
    page.get_by_role("button", name="Sign-in").click()
    page.get_by_role("button", name="Continue").click()
    page.wait_for_url("https://wiki.test/**")
    cookies = "; ".join(f"{cookie['name']}={cookie['value']}" for cookie in context.cookies("https://wiki.test"))
    print(json.dumps({"url": page.url, "text": page.inner_text("body"), "cookies": cookies}))
