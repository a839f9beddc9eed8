"""Content for the views of stacks, schedules, volumes, secrets, domains and users. Tests and screenshots share it."""

import json
import tempfile

JOBS_PER_SET = 50
BUSYBOX = {"image": "file:///bin/busybox", "cpu": "50m", "memory": "16MiB", "settle": "0s", "grace": "1s"}

SHOP = """name: shop
services:
  db:
    image: hello:1
    stop_grace_period: 1s
  web:
    image: hello:1
    stop_grace_period: 1s
    depends_on: [db]
"""
# Every view, and a text that it shows once it has loaded.
VIEWS = {
    "cell": "importer",
    "stacks": "shop",
    "stack/root/shop": "Dependencies",
    "stack/root/shop/logs": "all services",
    "stack/root/shop/releases": "History",
    "stack/root/shop/compose": "depends_on",
    "stack/root/shop/variables": "has no variables",
    "stack/root/shop/backups": "volume",
    "stack/root/shop/settings": "Remove the stack",
    "stack/root/wiki": "task 1 is up",
    "new": "image: nginx",
    "new?from=git": "Branch",
    "jobs": "past run",
    "job/root/wiki-app": "task 1 is up",
    "job/root/importer": "Why importer",
    "job/root/report": "report.1",
    "task/root/wiki-db/0": "task 0 is up",
    "deploy": 'image = "nginx"',
    "edit/job/root/wiki-app": "[task]",
    "nodes": "h1",
    "node/h1": "If it failed now",
    "events": "importer",
    "usage": "Bands",
    "sql?q=select+kind+from+events+limit+3": "3 rows",
    "updates": "under way",
    "volumes": "pages",
    "volume/root/wiki-db/0": "covey volume",
    "secrets": "wiki-password",
    "domains": "wiki.example.org",
    "users": "ann",
    "tokens": "ann",
    "account": "Settings of this browser",
}


def file_name(view):
    return view.split("?q=")[0].translate(str.maketrans("/?=", "---"))


def script_job(name, script, task=None, **keys):
    command = ["/busybox", "sh", "-c", script.replace("$", "$$")]
    return {"name": name, "band": "batch", "task": BUSYBOX | {"command": command} | (task or {}), **keys}


def run_compose(lab, text):
    with tempfile.TemporaryDirectory() as directory, open(f"{directory}/compose.yaml", "w") as file:
        print(text, file=file, flush=True)
        lab.covey("run", file.name)


def run_many(lab, jobs):
    """Submits jobs in sets, which is much faster than one by one."""
    curl = ["curl", "-sS", "--fail-with-body", "--unix-socket", "/run/covey/agent.sock", "http://localhost/v1/jobs/apply"]
    for first in range(0, len(jobs), JOBS_PER_SET):
        body = json.dumps({"documents": jobs[first : first + JOBS_PER_SET]})
        lab.control("exec", "h1", "--", *curl, "--json", body)


def populate(lab):
    """Submits the jobs without waiting for them."""
    lab.control("exec", "h1", "--", "sh", "-c", "printf hunter2 | covey secret set wiki-password")
    lab.covey("token", "--role", "user", "--name", "ann")
    lab.covey("quota", "set", "ann", "batch", "cpu=2", "memory=1GiB")
    greet = 'trap exit TERM; echo "task $COVEY_INDEX is up"; /busybox sleep 9999 & wait'
    stack = {"stack": "wiki"}
    storage = {"volumes": [{"name": "pages", "path": "/data"}], "secrets": ["wiki-password"]}
    lab.run(script_job("wiki-db", greet, storage, labels=stack))
    lab.run(script_job("wiki-app", greet, {"env": {"TOKEN": "secret-value"}}, labels=stack, count=2))
    run_compose(lab, SHOP)
    lab.run(script_job("report", "echo sent", kind="batch", schedule="0 0 29 2 *"))
    lab.covey("trigger", "report")
    lab.run(script_job("importer", "echo 'reading the settings'; echo 'no such file: import.conf' >&2; exit 2"))


def fake_domains(context):
    """Real domains would need an ACME server and the image of the proxy."""
    route = {"path": "", "owner": "root", "job": "wiki-app", "stopped": False, "settings": []}
    valid = {"domain": "wiki.example.org", "certificate": "valid", "expires": "2099-01-01T00:00:00Z"}
    failing = {
        "domain": "www.example.org",
        "certificate": "failing",
        "failure": "www.example.org of root/wiki-app does not point to this cell",
        "hint": "point its A and AAAA records only at public nodes, with port 80 open",
    }
    response = {"missing": [], "items": [route | valid, route | failing]}
    context.route("**/v1/domains", lambda request: request.fulfill(json=response))
