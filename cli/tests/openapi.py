"""openapi.py URL KEY COVEY: checks the answers of an empty cell of one node against its OpenAPI file. it/http.rs runs it.

It uses each operation with real jobs, since random names only give errors. Then schemathesis sends generated requests;
EXAMPLES=100 sends more of them.
"""

import json
import os
import subprocess
import sys
import time
import tempfile

import jsonschema_rs
import requests
import schemathesis
from schemathesis.specs.openapi import checks

URL, KEY, COVEY = sys.argv[1:]
AUTH = {"Authorization": f"Bearer {KEY}"}
API = requests.get(f"{URL}/v1/openapi.json").json()
SCHEMA = schemathesis.openapi.from_dict(API)
CHECKS = ["status_code_conformance", "content_type_conformance", "response_schema_conformance"]
JOB = "/jobs/{owner}/{name}"
TASK = JOB + "/tasks/{index}"
NAMES = {"owner": "root", "name": "web", "index": 0, "band": "batch", "user": "ann", "registry": "127.0.0.1:1"}
WEB = {"name": "web", "task": {"image": "hello:1", "ports": ["http"], "command": ["/hello", "--listen", ":${PORT_http}"]}}
HUGE = {"name": "huge", "task": {"image": "hello:1", "cpu": 100}}
unused = {(method.upper(), path[3:]) for path, methods in API["paths"].items() for method in methods}


def call(method, path, body=None, query=None, status=200, headers={}, **names):
    unused.discard((method, path))
    names = {name: value for name, value in (NAMES | names).items() if f"{{{name}}}" in path}
    content = {} if body is None else {"body": body, "media_type": "application/json"}
    case = SCHEMA["/v1" + path][method].Case(path_parameters=names, query=query, **content)
    answer = case.call(base_url=URL, headers=AUTH | headers, timeout=60)
    assert answer.status_code == status, (method, path, answer.status_code, answer.text)
    case.validate_response(answer, checks=[getattr(checks, name) for name in CHECKS])
    return answer.json()


def events(path, query="follow", after=None):
    """Yields the id and the data of each event."""
    unused.discard(("GET", path))
    schema = API["paths"]["/v1" + path]["get"]["responses"]["200"]["content"]["text/event-stream"]["x-data-schema"]
    validator = jsonschema_rs.validator_for(schema | {"components": API["components"]})
    url, last = f"{URL}/v1{path.format(**NAMES)}?{query}", None
    with requests.get(url, headers=AUTH | {"Last-Event-ID": after}, stream=True) as answer:
        assert answer.ok, answer.text
        for line in answer.iter_lines(chunk_size=None):
            field, _, value = line.decode().partition(": ")
            if (field, value) == ("event", "end"):
                return
            if field == "id":
                last = value
            if field == "data":
                validator.validate(json.loads(value))
                yield last, json.loads(value)


def submit():
    call("POST", "/jobs", {"document": WEB}, {"dry_run": ""})
    call("POST", "/jobs/apply", {"documents": [WEB, HUGE]}, {"dry_run": ""})
    assert call("GET", "/jobs")["items"] == []
    call("POST", "/jobs", {"document": WEB})
    call("POST", "/jobs/apply", {"documents": [WEB, HUGE]})
    assert list(events(JOB + "/watch", ""))[-1][1]["settled"]["state"] == "yes"
    NAMES["node"] = call("GET", TASK)["node"]


def users():
    token = call("POST", "/tokens", {"role": "user", "name": "ann"})["token"]
    login = [COVEY, "login", "--node", call("GET", "/nodes")["items"][0]["addr"], "--token", token]
    subprocess.run(login, env={"XDG_CONFIG_HOME": os.path.abspath("ann")}, check=True)
    call("POST", "/users/{user}/grants", {"give": ["read.jobs"]})
    call("POST", "/quotas/{owner}/{band}", {"limits": {"cpu_milli": 100}}, owner="ann")
    call("POST", "/bounds/{owner}", {"jobs": 5}, owner="ann")
    assert call("POST", "/tokens", {})["command"].startswith("covey join ")
    code = call("POST", "/users", {"name": "eve", "read_only": True})["code"]
    # `covey ui` accepts no links, and root has no browsers.
    call("POST", "/sign-in", {"code": code}, status=401)
    call("POST", "/sign-in/links", status=409)
    call("DELETE", "/browsers/{id}", id="none", status=404)


def streams():
    for path in ["/events", "/audit"]:
        stream = events(path)
        _, (second, _), (_, third) = next(stream), next(stream), next(stream)
        assert next(events(path, after=second))[1] == third
    next(events("/endpoints"))
    next(events(TASK + "/logs"))
    stream = events("/stream", "of=/v1/nodes")
    next(stream)
    call("POST", "/nodes/{node}/labels", {"labels": {"rack": "r1"}})
    assert any(event["data"]["items"][0]["labels"].get("rack") == "r1" for _, event in stream)


def commands():
    # it/http.rs tests the WebSocket.
    call("GET", TASK + "/terminal", status=400)
    job = call("POST", JOB + "/run", {"command": ["/hello", "--help"]})["job"]
    call("POST", JOB + "/stop", name=job)
    call("DELETE", JOB, name=job)


def kinds():
    nightly = HUGE | {"name": "nightly", "kind": "batch", "schedule": "0 0 29 2 *", "labels": {"team": "shop"}}
    system = HUGE | {"name": "system", "kind": "system"}
    slots = {"name": "slots", "kind": "alloc", "task": {"cpu": 0.1}}
    call("POST", "/jobs/apply", {"documents": [nightly, system, slots]})
    call("POST", JOB + "/trigger", name="nightly")
    for path in [JOB, "/summary" + JOB]:
        assert call("GET", path, name="nightly")["schedule"]["runs"][0]["job"] == "nightly.1"
        assert call("GET", path, name="system")["excluded"]
    assert call("GET", TASK, name="nightly.1")["state"] == "pending"
    shop = {"selector": "team=shop"}
    assert [job["name"] for job in call("GET", "/jobs", query=shop)["items"]] == ["nightly", "nightly.1"]
    assert [task["job"] for task in call("GET", "/tasks", query=shop)["items"]] == ["nightly.1"]
    call("GET", "/jobs", query={"selector": "=="}, status=400)
    assert json.loads("".join(part["text"] for _, part in events("/snapshot", "")))["reports"]


def editor():
    compose = {"files": {"compose.yaml": "services:\n  web: {image: 'hello:1', scale: 0, command: '${MODE:?}'}\n"}}
    assert call("POST", "/stacks/{owner}/{name}/plan", compose, name="new")["missing"][0]["name"] == "MODE"
    assert call("POST", "/stacks/{owner}/{name}/plan", compose | {"set": {"MODE": "a"}}, name="new")["diff"]["jobs"]
    assert "New stack" in call("POST", "/editor/preview", {"text": "services: {}"})["errors"][0]["hint"]
    shop = {"text": "name = 'shop-web'\nstack = 'shop'\ncount = 0\ntask = {image = 'hello:1', env = {KEY = 'private'}}\n"}
    assert call("POST", "/editor/preview", shop)["diff"]["jobs"][0]["job"] == "shop-web"
    call("POST", "/editor/apply", shop)
    call("POST", "/editor/apply", shop, status=409)
    opened = call("GET", "/editor/stacks/{owner}/{name}", name="shop")
    assert opened == call("GET", "/editor" + JOB, name="shop-web") and 'KEY = "(hidden' in opened["text"]
    call("POST", "/editor/apply", opened | {"text": opened["text"].replace("KEY =", 'NEW = "1"\nKEY =')})
    call("POST", "/editor/apply", opened, status=409)
    task = call("GET", JOB, query={"show_env": ""}, name="shop-web")["document"]["task"]
    assert task["env"] == {"KEY": "private", "NEW": "1"}, task
    deepest = "a = " + ("{" + "a." * 78 + "a = ") * 78 + "1" + "}" * 78
    for text in [deepest, "a: " + "[" * 10_000]:
        assert call("POST", "/editor/preview", {"text": text})["errors"]
    call("POST", JOB + "/stop", name="shop-web")


def stacks():
    stack = "/stacks/{owner}/{name}"
    db = {"name": "till-db", "stack": "till", "task": WEB["task"]}
    web = db | {"name": "till-web", "depends_on": {"till-db": "started"}}
    call("POST", "/jobs/apply", {"documents": [db, web]})
    call("POST", JOB + "/set", {"patch": {"task": {"env": {"KEY": "private"}}}}, name="till-web")
    overview = call("GET", "/summary" + stack, name="till")
    needs = {service["service"]: service["depends_on"] for service in overview["services"]}
    assert needs == {"db": {}, "web": {"till-db": "started"}} and len(overview["releases"]) == 2, overview
    [job] = call("GET", stack + "/releases/{release}/diff", name="till", release=2)["jobs"]
    assert job["job"] == "till-web" and "env" in job["changed"] and "private" not in job["changed"], job
    assert [job["name"] for job in call("POST", stack + "/stop", name="till")["jobs"]] == ["till-web", "till-db"]
    call("POST", stack + "/restart", name="till", status=404)
    assert all(job["changed"] for job in call("POST", stack + "/start", name="till")["jobs"])
    assert len(call("POST", stack + "/remove", {}, name="till")["jobs"]) == 2
    call("GET", JOB, name="till-db", status=404)
    call("POST", stack + "/follow", {"url": "git@host:till", "previews": "*"}, name="till", status=400)
    call("POST", stack + "/unfollow", {}, name="till", status=404)


def reads():
    for path in ["/whatif/crash", "/whatif/drain"]:
        assert call("GET", path, query={"nodes": "rack=r1"})["tasks"]
    for by in ["band", "owner", "job", "node", "task"]:
        call("GET", "/usage", query={"by": by})
        call("GET", "/usage/past", query={"by": by, "since_ms": 0})
    assert call("POST", "/sql", {"sql": "select kind, 0.5, null from events"})["items"]
    call("POST", "/sql", {"sql": "delete from events"}, status=400)
    assert [part["rows"] for _, part in events("/export", "sql=select 1")] == [[[1]], []]
    call("POST", "/whatif/add", {"count": 2})
    call("POST", "/whatif/run", {"documents": [HUGE]})
    call("POST", "/whatif/more", {"document": WEB | {"name": "other"}})
    call("GET", "/images/ports", query={"reference": "hello:1"})
    call("GET", TASK + "/volumes/mirror", status=404)
    for path in ["/stacks/{owner}/{name}", "/stacks/{owner}/{name}/releases"]:
        call("GET", path, name="none", status=404)
    for method, path in sorted(unused):
        if method == "GET":
            call(method, path)
    for path in ["/events", "/audit", "/endpoints", "/jobs", TASK + "/logs"]:
        call("GET", path)
    for path in [JOB, JOB + "/why", TASK, TASK + "/why"]:
        call("GET", path, name="huge")


def dry_runs():
    def would(path, body=None, **names):
        return [(task["job"], task["change"]) for task in call("POST", path, body, {"dry_run": ""}, **names)["tasks"]]

    before = call("GET", JOB)["read"]
    assert would(JOB + "/stop") == would(TASK + "/stop") == [("web", "stop")]
    assert would(JOB + "/restart") == would(TASK + "/restart") == [("web", "restart")]
    assert would("/nodes/{node}/labels", {"labels": {"a": "b"}}) == would("/nodes/{node}/undrain") == []
    call("POST", JOB + "/rollback", query={"dry_run": ""}, status=409)
    call("POST", JOB + "/stop", name="nightly.1")
    assert would(JOB + "/trigger", name="nightly") == [("nightly.2", "pending")]
    assert call("GET", JOB)["read"] == before and "a" not in call("GET", "/nodes")["items"][0]["labels"]


def changes():
    call("POST", JOB + "/scale", {"count": 0})
    once, read = {"Idempotency-Key": "once"}, call("GET", JOB)["read"]
    call("POST", JOB + "/scale", {"count": 2, "read": read}, headers=once)
    call("POST", JOB + "/scale", {"count": 1})
    call("POST", JOB + "/scale", {"count": 2, "read": read}, headers=once)
    call("POST", JOB + "/scale", {"count": 2, "read": read}, status=409)
    assert call("POST", JOB + "/scale", {"count": 3}, {"dry_run": ""})["jobs"][0]["tasks"]
    assert call("GET", JOB)["count"] == 1
    assert sum("repeated" in event["text"] for event in call("GET", "/events")["items"]) == 1
    call("POST", JOB + "/autoscale", status=400)
    list(events(JOB + "/watch", ""))
    call("POST", JOB + "/set", {"patch": {"task": {"env": {"A": "1"}}, "update": {"watch": "4m", "stages": [1, "approve", 2, "approve"]}}})
    call("POST", JOB + "/limits", {"cpu": 0.25})
    task = call("GET", JOB, query={"show_env": ""})["document"]["task"]
    assert task == WEB["task"] | {"cpu": 0.25, "env": {"A": "1"}}, task
    for verb in ["pause", "resume", "abort"]:
        call("POST", f"{JOB}/{verb}", query={"dry_run": ""})
        call("POST", f"{JOB}/{verb}")
    call("POST", JOB + "/limits", {"memory": "99MiB"})
    for path in [JOB + "/promote", JOB + "/rollback", JOB + "/restart", TASK + "/restart", TASK + "/stop", JOB + "/stop"]:
        call("POST", path)
    call("GET", JOB + "/why")
    call("POST", JOB + "/stop", name="huge")
    assert call("POST", JOB + "/start", name="huge")["changed"]
    assert not call("POST", TASK + "/start", name="huge")["changed"]
    assert not call("POST", "/jobs/start", {"names": ["huge"]})["items"][0]["changed"]
    call("POST", JOB + "/stop", name="huge")
    call("DELETE", JOB, name="huge")
    call("POST", "/nodes/{node}/drain", query={"dry_run": ""})
    call("POST", "/nodes/{node}/drain")
    call("POST", "/nodes/{node}/undrain")
    assert call("POST", "/cell", {"lost_after_ms": 2000, "brake_rate": 7})["settings"]["brake_rate"] == 7
    assert not call("POST", "/upgrade/abort")["changed"] and not call("POST", "/upgrade/finish")["changed"]
    assert call("POST", "/cell/freeze", {"for_ms": 60_000})["frozen"] == call("GET", "/summary")["frozen"]
    assert call("POST", "/cell/thaw")["changed"]
    assert not call("DELETE", "/cell/page")["changed"]
    assert "pending" in call("GET", "/cell/propagation")
    call("POST", "/cell/rotation/dismiss")
    rotation = call("POST", "/cell/rotation", {"grace_ms": 3_600_000})["id"]
    assert call("POST", "/cell/rotation/finish")["id"] == call("GET", "/cell/rotation")["id"] == rotation > 0
    while call("GET", "/cell/rotation")["stage"] != "done":
        time.sleep(0.05)
    call("POST", "/images/prune", {"unused_ms": 10**9})
    assert call("POST", "/secrets/{owner}/{name}", {"value": "hi"})["changed"]
    assert not call("POST", "/secrets/{owner}/{name}", {"value": "aGk=", "base64": True})["changed"]
    assert [secret["bytes"] for secret in call("GET", "/secrets")["items"]] == [2]
    call("DELETE", "/secrets/{owner}/{name}")
    call("POST", "/stacks/{owner}/{name}/change", {"set": {"TAG": "7"}}, name="later")
    assert call("GET", "/stacks/{owner}/{name}/variables", name="later")["items"][0]["value"] is None
    call("POST", "/stacks/{owner}/{name}/rollback", name="later", status=409)
    alerts = {"alert": [{"name": "web", "problem": "failed"}], "receiver": [{"name": "web", "webhook": "http://127.0.0.1:1"}]}
    assert call("POST", "/alerts", {"document": alerts})["has_receiver"]
    assert call("GET", "/alerts")["receivers"][0]["origin"] == "http://127.0.0.1:1"
    call("DELETE", "/alerts/rules/{owner}/{name}")
    call("DELETE", "/alerts/receivers/{name}")
    assert not call("GET", TASK + "/metrics")["enabled"]
    assert call("POST", "/api-tokens", {"name": "ci", "stack": "shop"})["role"] == "api"
    assert call("POST", "/metrics/tokens", {})["role"] == "metrics"
    call("DELETE", "/quotas/{owner}/{band}", owner="ann")
    call("DELETE", "/tokens/{id}", id=call("GET", "/tokens")["items"][0]["id"])
    call("DELETE", "/users/{user}")


def backups():
    with tempfile.TemporaryDirectory() as store:
        assert call("POST", "/store", {"url": store, "password": "correct horse"})["changed"]
        assert call("POST", "/store/schedule", {"schedule": "@yearly"})["snapshots"]["keep"] == 24
        saved = call("POST", "/store/snapshots")
        assert call("GET", "/store/snapshots")["items"] == [saved]
        assert json.loads("".join(part["text"] for _, part in events("/store/snapshot", "")))["ledger"]["jobs"]
        assert call("GET", TASK + "/backups")["items"] == []
        call("POST", TASK + "/backups/files", {"backup": "0" * 64, "path": ""}, status=404)
        call("GET", TASK + "/backups/{backup}/download", query={"path": "data/a"}, backup="a" * 64, status=404)
        call("POST", TASK + "/backups/{backup}/restore-file", {"path": "data/a"}, backup="a" * 64, status=404)
        assert call("POST", TASK + "/volumes/check-restore", {"replace": True})["node"] is None
        call("POST", TASK + "/volumes/start-empty", status=404)
        call("POST", TASK + "/volumes/rename", {"to_job": "none"}, status=404)
        call("POST", TASK + "/volumes/backup", status=404)
        call("POST", TASK + "/volumes/restore", status=404)
        call("POST", TASK + "/volumes/move", {"to": "none"}, status=404)
        call("POST", TASK + "/volumes/verify", status=404)
        call("POST", TASK + "/volumes/promote", status=404)
        call("POST", TASK + "/volumes/files", {"volume": "none"}, status=404)
        call("POST", TASK + "/volumes/rm-files", {"volume": "none", "paths": ["a"]}, status=404)
        call("POST", "/store/schedule")
        call("DELETE", "/store")
    assert call("GET", "/store")["url"] is None
    assert call("POST", "/cell/restore", {"part": {}})["submitted"] == 0


def refusals():
    """Their success needs a registry, an archive, or another node. Or it would stop containers of other tests."""
    call("POST", "/session", {"code": "0"}, status=401)
    call("POST", "/images/pull", {"reference": "NONE"}, status=400)
    call("POST", "/cell/page", {"domain": "*.covey.test"}, status=400)
    call("POST", "/images/load", {"path": "none"}, status=400)
    call("POST", JOB + "/stop-here", {"index": 99}, status=404)
    call("DELETE", "/images", query={"reference": "none:1"}, status=404)
    call("POST", "/registries/{registry}", {"user": "a", "password": "b"}, status=503)
    call("DELETE", "/registries/{registry}", status=404)
    call("DELETE", TASK + "/volumes", name="none", status=404)
    call("POST", "/nodes/{node}/prune", node="none", status=404)
    assert call("POST", "/nodes/{node}/log-level", {"level": "info"})["for_ms"] > 0
    call("DELETE", "/nodes/{node}", status=409)
    assert not call("POST", "/nodes/{node}/promote")["changed"]
    call("POST", "/nodes/{node}/demote", status=409)
    call("POST", "/nodes/{node}/capacity", {"capacity": {"cpu_milli": 1000}}, status=409)
    call("POST", "/leave", status=409)
    call("POST", "/cell/recover", query={"dry_run": ""}, status=409)
    call("POST", "/recovery", {"verb": "off", "names": []})


def generated():
    # A stream has no end.
    for methods in API["paths"].values():
        for operation in methods.values():
            operation["parameters"] = [it for it in operation["parameters"] if it["name"] != "follow"]
    with open("api.json", "w") as file:
        json.dump(API, file)
    with open("schemathesis.toml", "w") as file:
        file.write('checks.not_a_server_error.expected-statuses = ["2xx", "4xx", "503"]')
    command = [os.path.join(os.path.dirname(sys.executable), "schemathesis"), "run", "api.json", "--url", URL]
    command += ["--header", f"Authorization: Bearer {KEY}", "--checks", ",".join(CHECKS + ["not_a_server_error"])]
    command += ["--phases", "fuzzing", "--max-examples", os.environ.get("EXAMPLES", "3"), "--generation-deterministic"]
    command += ["--suppress-health-check", "all", "--request-timeout", "60", "--no-shrink", "--warnings", "off"]
    subprocess.run(command + ["--exclude-path-regex", "/(stream|export|snapshot|freeze|rotation|store|watch|session|follow|nodes/.*/prune)$"], check=True)


SCHEMA.validate()
for step in [submit, users, streams, commands, kinds, backups, editor, stacks, reads, dry_runs, changes, refusals, generated]:
    step()
call("DELETE", "/session")
assert not unused, f"add requests for these: {unused}"
