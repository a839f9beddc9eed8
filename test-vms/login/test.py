#!/usr/bin/env python3
"""Guards a site with oauth2-proxy and an OpenID Connect provider on a lab, and logs in with Chromium. Needs root and micromamba."""

import argparse
import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path
from types import SimpleNamespace

HERE = Path(__file__).resolve().parent
sys.dont_write_bytecode = True
sys.path.append(str(HERE.parent / "advice"))
from cell import Cell, Failure
from kinds.traffic import CACHE, answers, prepare_proxy
from run import on_stop_signals, stop

PREFIX = CACHE / "login-2"
# Has Playwright. `test-vms/scripts/needs test` installs it.
PYTHON = CACHE / "tools/python/bin/python3"
PAGE = "/cgi-bin/who?page=1"
FORGED = ["Remote-User", "Remote_User", "remote.user", "X-Auth-Request-Groups", "X_Auth_Request_Email", "X-Forwarded-User"]

PROVIDER = f"""
name = "id"
domain = {{ name = "id.test", tls = "off" }}
[task]
image = "provider:1"
command = ["{PREFIX}/bin/node", "{PREFIX}/provider.mjs"]
memory = "256MiB"
ports = ["http=8080"]
"""
CHECKER = """
name = "login"
domain = "wiki.test/oauth2"
[task]
image = "checker:1"
command = [
  "oauth2-proxy", "--http-address=:4180", "--reverse-proxy", "--set-xauthrequest", "--email-domain=example.org",
  "--provider=oidc", "--oidc-issuer-url=http://id.test", "--client-id=wiki", "--client-secret=secret",
  "--code-challenge-method=S256", "--cookie-secret=0123456789abcdef0123456789abcdef",
]
grace = "100ms"
ports = ["http=4180"]
"""
# The site is on another node than the proxy, and prints the headers that it gets.
SITE = """
name = "wiki"
require = ["node=h2"]
domain = [
  { name = "wiki.test", auth = "login/oauth2/auth" },
  { name = "wiki.test/cgi-bin/staff", auth = "login:4180/oauth2/auth?allowed_groups=staff" },
  "open.test",
]
[task]
image = "wiki:1"
command = ["httpd", "-f", "-p", "8080"]
grace = "100ms"
ports = ["http=8080"]
"""


def install():
    if (PREFIX / "node_modules/oidc-provider").exists():
        return
    subprocess.run(["micromamba", "create", "-qy", "-p", PREFIX, "-c", "conda-forge", "oauth2-proxy=7", "nodejs=26"], check=True)
    environment = os.environ | {"PATH": f"{PREFIX}/bin:{os.environ['PATH']}"}
    subprocess.run(["npm", "install", "--ignore-scripts", "--prefix", PREFIX, "oidc-provider@9.17.0"], env=environment, check=True)


def load_images(cell):
    node = PREFIX / "bin/node"
    libraries = re.findall(r"(/\S+) \(0x", subprocess.run(["ldd", node], capture_output=True, text=True, check=True).stdout)
    paths = [node, *(Path(os.path.normpath(path)) for path in libraries), *(PREFIX / "node_modules").rglob("*")]
    files = {str(path)[1:]: path.read_bytes() for path in paths if path.is_file()}
    cell.load_image("provider:1", files | {f"{PREFIX}/provider.mjs"[1:]: (HERE / "provider.mjs").read_bytes()})
    cell.load_image("wiki:1", {"cgi-bin/who": b"#!/bin/sh\necho Content-Type: text/plain; echo; env\n"})
    loader = {name: content for name, content in files.items() if "/ld-linux" in name}
    cell.load_image("checker:1", loader | {"bin/oauth2-proxy": (PREFIX / "bin/oauth2-proxy").read_bytes()})


def fetch(cell, url, *headers):
    """Returns the status, the target of a redirect, and the body."""
    options = " ".join(f"-H {shlex.quote(header)}" for header in headers)
    output = cell.sh(f"curl -sk -m 20 --path-as-is -w '\\n%{{http_code}} %{{redirect_url}}' --connect-to ::127.0.0.1: {options} '{url}'", check=False)
    body, _, last = output.rpartition("\n")
    status, _, location = last.partition(" ")
    return SimpleNamespace(status=int(status), location=location, body=body)


def check(condition, what):
    if not condition:
        raise Failure(f"not true: {what}")
    print(f"ok  {what}", flush=True)


def scenario(cell):
    site = f"https://wiki.test{PAGE}"
    forged = [f"{name}: mallory" for name in FORGED]
    prepare_proxy(cell)
    load_images(cell)
    cell.run(SITE, wait=True)
    answers(cell, f"https://open.test{PAGE}")
    check(fetch(cell, site).status == 503, "a missing checker refuses everybody")
    cell.expect("its checker root/login does not exist", "why wiki")

    cell.run(PROVIDER, wait=True)
    answers(cell, "http://id.test/.well-known/openid-configuration")
    cell.run(CHECKER, wait=True)
    answers(cell, site, "302")
    check(fetch(cell, site, *forged).location.startswith("http://id.test/auth?"), "a stranger with forged headers is sent to the provider")

    seen = json.loads(cell.sh(f"{PYTHON} -B {HERE}/browser.py '{site}'", timeout=180).splitlines()[-1])
    check(seen["url"] == site, "the browser returns to its page")
    check("HTTP_X_AUTH_REQUEST_EMAIL=ann@example.org" in seen["text"], "the site learns who has logged in")

    cookie = f"Cookie: {seen['cookies']}"
    body = fetch(cell, site, cookie, *forged, "Connection: X-Auth-Request-Email").body
    check("ann@example.org" in body and "mallory" not in body, "a user can neither forge nor hide an identity")
    body = fetch(cell, f"https://open.test{PAGE}", *forged).body
    check("HTTP_HOST" in body and "mallory" not in body, "an open route of the job drops identities too")
    check(fetch(cell, "https://wiki.test/cgi-bin/staff", cookie).status == 403, "the checker's refusal reaches the client")
    check(fetch(cell, f"{site}&allowed_groups=staff", cookie).status == 200, "the checker does not get the client's query")
    check(fetch(cell, f"https://wiki.test/oauth2/..{PAGE}").status == 400, "an ambiguous path is refused")
    cell.until(lambda: re.search(r"wiki.test/cgi-bin/who 200 .* v1 ", cell.covey("logs --access wiki")), "the log to name the task")

    stranger = SITE.replace('name = "wiki"', 'name = "other"\nstack = "other"').replace(".test", ".other.test")
    check("does not admit" in cell.run(stranger, check=False), "a job cannot name a checker that it may not reach")

    cell.covey("set login count=0")
    cell.until(lambda: fetch(cell, site, cookie).status == 502, "a dead checker to refuse a user")
    cell.covey("stop login")
    cell.until(lambda: fetch(cell, site, cookie).status == 503, "a stopped checker to refuse a user")
    problem = cell.expect("its checker root/login is stopped", "doctor")
    cell.follow(problem, "covey start")
    cell.covey("set login count=1")
    cell.until(lambda: fetch(cell, site, cookie).status == 200, "the user to be admitted again")
    check(True, "a dead or stopped checker refuses everybody until it is back")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--lab-binary", type=Path, help="default: covey-lab beside the binary")
    options = parser.parse_args()
    binary = options.binary.resolve()
    install()
    on_stop_signals(stop)
    with tempfile.TemporaryDirectory(prefix="covey-login-", ignore_cleanup_errors=True) as directory:
        cell = Cell(f"login-{os.getpid()}", binary, (options.lab_binary or binary.with_name("covey-lab")).resolve(), Path(directory))
        try:
            cell.up(SimpleNamespace(hosts=2, config=None, lab_options=[]))
            scenario(cell)
        except Failure as error:
            for job in ("login", "id"):
                cell.covey(f"logs {job} --tail 10", check=False)
            sys.exit("".join(f"{label}\n{output}\n" for label, output in cell.transcript[-10:]) + str(error))
        finally:
            cell.down()


if __name__ == "__main__":
    main()
