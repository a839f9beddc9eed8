"""Content for the views of stacks, schedules, volumes, secrets, domains and users. Tests and screenshots share it."""

BUSYBOX = {"image": "file:///bin/busybox", "cpu": "50m", "memory": "16MiB", "settle": "0s", "grace": "1s"}


def script_job(name, script, task=None, **keys):
    command = ["/busybox", "sh", "-c", script.replace("$", "$$")]
    return {"name": name, "band": "batch", "task": BUSYBOX | {"command": command} | (task or {}), **keys}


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
    lab.run(script_job("report", "echo sent", kind="batch", schedule="0 0 29 2 *"))
    lab.covey("trigger", "report")
    lab.run(script_job("importer", "echo 'reading the settings'; echo 'no such file: import.conf' >&2; exit 2"))


def fake_domains(context):
    """Real domains would need an ACME server and the image of the proxy."""
    route = {"path": "", "owner": "root", "job": "wiki-app", "stopped": False}
    valid = {"domain": "wiki.example.org", "certificate": "valid", "expires": "2099-01-01T00:00:00Z"}
    failing = {
        "domain": "www.example.org",
        "certificate": "failing",
        "failure": "www.example.org of root/wiki-app does not point to this cell",
        "hint": "point its A and AAAA records only at public nodes, with port 80 open",
    }
    response = {"missing": [], "items": [route | valid, route | failing]}
    context.route("**/v1/domains", lambda request: request.fulfill(json=response))
