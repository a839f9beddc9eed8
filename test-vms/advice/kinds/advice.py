"""Causes for which covey once gave the wrong advice: checks, ports, full volumes, pruned images, stops and refused connections."""

import hashlib
import json

from catalogue import kind
from cell import IDLE, Failure, images

SERVER = '["sh", "-c", "trap exit TERM; httpd -f -p 80 -h / & wait"]'


def job(name, task="", command=IDLE, top=""):
    return f'name = "{name}"\n{top}\n[task]\nimage = "app:1"\ncommand = {command}\n{task}\n'


def refute(problem, words):
    if words in " ".join(problem.output.split()):
        raise Failure(f"`covey {problem.command}` says `{words}`:\n{problem.output}")


def await_ready(cell, name):
    cell.until(lambda: cell.json(f"show {name}")["ready"] == 1, f"{name} to be ready")


TIMES_OUT = dict(cause="A check takes longer than its `timeout`.", fix="Raise the `timeout`, as `covey why` shows.")


@kind("unhealthy/check_times_out", **TIMES_OUT)
def check_times_out(cell):
    cell.run(job("web", 'ready = { command = ["sleep", "1"], timeout = "500ms", interval = "1s", start = "0s", failures = 1 }'))
    refute(cell.expect(r"did not end within", "why web"), "`start`")
    problem = cell.expect(r"did not end within")
    cell.follow(problem, "covey set")
    await_ready(cell, "web")
    cell.expect_gone(problem)


@kind("unhealthy/check_times_out", **TIMES_OUT)
def compose_check_times_out(cell):
    def write(timeout):
        check = f"{{test: [CMD, sleep, '1'], interval: 1s, retries: 1, timeout: {timeout}}}"
        cell.write("compose.yaml", f"name: shop\nservices:\n  web:\n    image: app:1\n    command: {IDLE}\n    healthcheck: {check}\n")

    write("500ms")
    cell.covey("up", check=False)
    problem = cell.expect(r"cause: .*did not end within", "why shop-web")
    write(problem.says(r"set `healthcheck.timeout: (\w+)` in the service `web`")[1])
    cell.follow(problem, "covey up")
    await_ready(cell, "shop-web")
    cell.expect_gone(problem)


@kind("unhealthy/check_lacks_program", cause="The image lacks the program of a check.", fix="Make the check use a program that the image has.")
def check_lacks_program(cell):
    check = 'ready = {{ command = ["{}"], start = "0s", failures = 1 }}'
    cell.run(job("web", check.format("curl")))
    problem = cell.expect(r"the check's program is missing")
    problem.says(r"there is no curl")
    problem.says(r"use a program that the image has")
    assert "there is no curl" in " ".join(cell.follow(problem, "covey why").split())
    cell.run(job("web", check.format("true")), wait=True)
    cell.expect_gone(problem)


@kind("unhealthy/never_listens", cause="A task has `ports`, but its program is not a server.", fix="Remove `ports`. A Compose service that only inherits a port from its image needs no change.")
def never_listens(cell):
    cell.run(job("worker", 'ports = ["http"]'))
    problem = cell.expect(r"ready once it listens on port 80", "why worker")
    problem.says(r"if it serves nothing, remove `ports`")
    cell.run(job("worker"), wait=True)
    cell.expect_gone(problem)

    cell.write("compose.yaml", f"name: shop\nservices:\n  worker:\n    image: app:1\n    command: {IDLE}\n    expose: [80]\n")
    cell.covey("up")
    problem = cell.expect(r"a worker need not", "why shop-worker")
    cell.expect_gone(problem)
    await_ready(cell, "shop-worker")
    cell.until(lambda: "shop-worker:80" not in cell.covey("ps"), "the address to disappear")


def database(size, copies=1):
    return job("db", f'volumes = [{{ name = "data", path = "/data", size = "{size}", copies = {copies} }}]')


def fill_volume(cell, copies):
    cell.run(database("32MiB", copies), wait=True)
    if copies == 2:
        cell.expect(r"are in sync", "why db")
    cell.covey("exec db -- sh -c 'cat /dev/zero > /data/big; sync'", check=False)
    cell.expect(r"(is|are) full", "why db").says(r"raise .*`size`.* or delete files")
    # This makes the nodes check themselves at once.
    cell.covey("cell doctor", check=False)
    return cell.expect(r"^broken: db\b.*(is|are) full")


@kind("volume_full/sized", cause="A volume has reached its `size`.", fix="Raise its `size`, and deploy the job again.")
def sized_volume_grows(cell):
    problem = fill_volume(cell, 1)
    cell.run(database("128MiB"), wait=True)
    cell.covey("exec db -- sh -c 'head -c 9000000 /dev/zero > /data/more'")
    cell.expect_gone(problem)


@kind("volume_full/sized", cause="A volume has reached its `size`.", fix="Or delete files.")
def sized_volume_is_cleaned(cell):
    problem = fill_volume(cell, 1)
    cell.covey("exec db -- rm /data/big")
    cell.expect_gone(problem)


@kind("volume_full/mirrored", cause="Mirrored volumes have reached their `size`.", fix="Raise the `size` and deploy the job again, or delete files.", hosts=3)
def mirrored_volume_is_full(cell):
    problem = fill_volume(cell, 2)
    output = " ".join(cell.run(database("128MiB", 2), wait=True, check=False, timeout=90).split())
    if "have not grown" in output:
        # A sandbox may withhold this capability. The command must then not report success.
        assert "CAP_SYS_RESOURCE" in output and "is settled" not in output, output
        cell.covey("exec db -- rm /data/big")
    cell.covey("exec db -- sh -c 'head -c 9000000 /dev/zero > /data/more'")
    cell.expect_gone(problem)


@kind("volume_problem/cannot_grow", cause="A node has no room for the new `size` of mirrored volumes.", fix="Lower the `size`, or make room on that node.", hosts=3, lab_options=["--disk", "2GiB"])
def mirrored_volume_cannot_grow(cell):
    cell.run(database("32MiB", 2), wait=True)
    cell.expect(r"are in sync", "why db")
    output = " ".join(cell.run(database("3GiB", 2), wait=True, check=False).split())
    assert "have not grown" in output and "is settled" not in output, output
    problem = cell.expect(r"cannot grow to 3", "doctor")
    problem.says(r"lower a `size` that does not fit")
    cell.run(database("32MiB", 2), wait=True)
    cell.expect_gone(problem)


@kind("killed", cause="A task did not end within its grace period, and got SIGKILL.", fix="Raise `grace`, with the command that `covey why` prints.")
def stop_ends_in_sigkill(cell):
    cell.run(job("db", 'grace = "1s"', """["sh", "-c", "trap 'sleep 3; exit' TERM; sleep 9999 & wait"]"""), wait=True)
    cell.covey("restart db --wait")
    problem = cell.expect(r"did not end within its grace period of 1s", "why db")
    cell.follow(problem, "covey set")
    cell.expect_gone(problem)
    cell.until(lambda: cell.json("show db")["tasks"][0]["version"] == 2, "the new grace period")
    cell.covey("restart db --wait")
    assert cell.covey("report events db").count("did not end within") == 1


def serve_and_probe(cell, servers):
    for name in servers:
        cell.run(job(name, 'ports = ["http"]', SERVER, 'networks = ["back"]'), wait=True)
    cell.run(job("api"), wait=True)
    addresses = [cell.json(f"task ls {name}")["items"][0]["address"].split(":")[0] for name in servers]
    for address in addresses:
        cell.covey(f"exec api -- nc -w 1 {address} 80", check=False)


@kind("connections/refused", cause="The network policy refuses a job's connections.", fix="If you trust the client, add it to the server's `allow`. That opens all of the server's ports to it.")
def connection_is_refused(cell):
    serve_and_probe(cell, ["db"])
    problem = cell.expect(r"root/api was refused at root/db", "why db")
    allow = problem.says(r"if that is unexpected.* add (allow = \[.*?\]) to db")[1]
    cell.run(job("db", 'ports = ["http"]', SERVER, f'networks = ["back"]\n{allow}'), wait=True)
    cell.expect_gone(problem)
    cell.until(lambda: cell.covey("exec api -- timeout 2 wget -qO- http://db/", check=False).strip() == "up", "a connection")


@kind("connections/scan", cause="A job has tried several jobs that do not admit it.", fix="Find out why, or stop it. Do not admit it.")
def neighbours_are_scanned(cell):
    serve_and_probe(cell, ["db", "cache", "queue"])
    problem = cell.expect(r"looks like a scan", "why db")
    refute(problem, "allow")
    cell.follow(problem, "covey stop")
    cell.expect_gone(problem)


@kind("update_failed/superseded", cause="An update was rolled back.", fix="Deploy a corrected version. The failure is then no longer listed.")
def old_failures_are_forgotten(cell):
    cell.run(job("web"), wait=True)
    cell.run(job("web", command='["false"]'), wait=True, check=False)
    problem = cell.expect(r"was rolled back")
    problem.says(r"covey logs --previous")
    cell.run(job("web", 'grace = "7s"'), wait=True)
    cell.expect_gone(problem)
    cell.covey("restart web --wait")
    refute(cell.expect(r"no problems", "why web"), "rolled back")


REGISTRY = "10.77.0.1:5000"
SERVE_REGISTRY = """
import http.server
class Handler(http.server.SimpleHTTPRequestHandler):
    def guess_type(self, path):
        return "application/vnd.oci.image.manifest.v1+json"
http.server.ThreadingHTTPServer(("", 5000), Handler).serve_forever()
"""


def publish(cell, version):
    """Replaces all content of the registry, as a push and a garbage collection do."""

    def store(folder, content, media_type):
        digest = "sha256:" + hashlib.sha256(content).hexdigest()
        cell.write(f"v2/app/{folder}/{digest}", content)
        return {"mediaType": f"application/vnd.oci.image.{media_type}", "size": len(content), "digest": digest}

    cell.sh("rm -rf v2/app")
    layers = images.busybox_layer()
    config = json.loads(images.config(layers))
    config["config"]["Env"].append(f"VERSION={version}")
    manifest = {
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": store("blobs", json.dumps(config).encode(), "config.v1+json"),
        "layers": [store("blobs", layers, "layer.v1.tar")],
    }
    content = json.dumps(manifest).encode()
    store("manifests", content, "manifest.v1+json")
    cell.write("v2/app/manifests/latest", content)


@kind("failing/pruned_image", cause="No node and no registry has the image to which the job is pinned.", fix="Pull the tag again and submit the job, with the command that `covey why JOB` prints.", config=f'[registry]\ninsecure = ["{REGISTRY}"]')
def image_was_pruned(cell):
    publish(cell, 1)
    cell.spawn(f"python3 {cell.write('registry.py', SERVE_REGISTRY)}")
    cell.until(lambda: "schemaVersion" in cell.sh(f"curl -s http://{REGISTRY}/v2/app/manifests/latest", check=False), "the registry")
    command = '["sh", "-c", "trap exit TERM; busybox sleep 9999 & wait"]'
    cell.run(job("app", command=command).replace("app:1", f"{REGISTRY}/app"), wait=True)
    publish(cell, 2)
    cell.covey("stop app --wait")
    # `image prune` keeps the images of stopped jobs, so the node has to lose its store.
    cell.lab("kill h1")
    cell.sh(f"rm -r {cell.lab_directory}/h1/data/content")
    cell.lab("start h1")
    cell.until(lambda: "alive" in cell.covey("node ls", check=False), "the agent")
    cell.covey("start app")
    # Now an earlier version has worked, but with the same image.
    cell.covey("set app task.grace=7s")
    problem = cell.expect(r"if the tag was pushed again", "why app")
    refute(problem, "covey rollback")
    cell.follow(problem, "covey image pull")
    await_ready(cell, "app")
    cell.expect_gone(problem)


@kind("unhealthy/check_lacks_program", cause="The image lacks the program of a check.", fix="Make the check use a program that the image has.")
def shell_of_check_lacks_program(cell):
    check = 'ready = {{ command = ["sh", "-c", "{} || exit 1"], start = "0s", failures = 1 }}'
    cell.run(job("web", check.format("curl -f localhost")))
    problem = cell.expect(r"the check's program is missing")
    cell.expect(r"use a program that the image has", "why web")
    cell.run(job("web", check.format("true")), wait=True)
    cell.expect_gone(problem)
