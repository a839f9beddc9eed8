"""Tasks that fail, schedules and updates."""

import dataclasses
import shutil
from pathlib import Path

from catalogue import kind
from cell import IDLE, images

HTTPD = '["httpd", "-f", "-p", "8080"]'
# Allocates 48 MiB, and keeps them.
HUNGRY = "dd if=/dev/zero bs=48M count=1 | sleep 9999"


def job(task, top="", name="web", image="app:1"):
    return f'name = "{name}"\n{top}\n[task]\nimage = "{image}"\ngrace = "100ms"\nsettle = "1s"\n{task}\n'


def shell(script):
    return f"command = ['sh', '-c', '{script.replace('$', '$$')}']"


def works(cell, problem, name="web"):
    """The problem is gone because the job runs."""
    cell.covey(f"wait {name}")
    cell.expect_gone(problem)


def in_sentence(problem, pattern):
    """Narrows a problem to a command that is part of a sentence."""
    return dataclasses.replace(problem, text=problem.says(pattern)[0])


def shows(cell, problem, beginning, words):
    """Follows a command that only shows more."""
    cell.until(lambda: words in " ".join(cell.follow(problem, beginning, check=False).split()), f"`{beginning}` to show `{words}`", 15)


@kind("failing/crash", cause="The program exits with an error.", fix="Read its log with the printed command, and correct the job.")
def crash(cell):
    cell.run(job(shell("echo no such table; exit 3")))
    problem = cell.expect(r"its task fails.*code 3")
    shows(cell, problem, "covey logs", "no such table")
    shows(cell, cell.expect(r"code 3", "why web"), "covey logs", "no such table")
    cell.run(job(f"command = {IDLE}"))
    works(cell, problem)


@kind("failing/finishes", cause="The program of a service ends successfully.", fix='Run it with `kind = "batch"`, or keep it in the foreground.')
def finishes(cell):
    cell.run(job('command = ["true"]'))
    problem = cell.expect(r'a service must keep running.*kind = "batch"', "why web")
    cell.covey("stop web --wait")
    cell.run(job('command = ["true"]', 'kind = "batch"'))
    works(cell, problem)


@kind("failing/misspelt_program", cause="The image lacks the program, but has one with a similar name.", fix="Run the printed `covey set`.")
def misspelt_program(cell):
    cell.run(job('command = ["htpd", "-f"]'))
    problem = cell.expect(r"run httpd, which the image has", "why web")
    cell.follow(problem, "covey set")
    works(cell, problem)


@kind("failing/missing_program", cause="The image lacks the program.", fix="Compare the job with its image, and correct `command`.")
def missing_program(cell):
    cell.run(job('command = ["postgres"]'))
    problem = cell.expect(r"postgres.*compare the job's command", "why web")
    shows(cell, problem, "covey show", "postgres")
    cell.run(job(f"command = {IDLE}"))
    works(cell, problem)


@kind("failing/out_of_memory", cause="The task needs more memory than its limit.", fix="Raise the limit with the printed `covey set`.")
def out_of_memory(cell):
    cell.run(job(f'memory = "32MiB"\n{shell("dd if=/dev/zero of=/dev/null bs=48M count=1 && sleep 9999")}'))
    problem = cell.expect(r"its task fails.*memory")
    cell.expect(r"memory.* of 32MiB", "why web").offered("covey set")
    cell.follow(problem, "covey set")
    works(cell, problem)


@kind("failed/disk_limit", cause="The task writes more than its `disk` limit.", fix="Raise the limit with the printed `covey set`.")
def disk_limit(cell):
    cell.run(job(f'disk = "8MiB"\n{shell("head -c 12000000 /dev/zero > /big; sleep 5")}', 'kind = "batch"\nretries = 0'))
    problem = cell.expect(r"has failed.*disk")
    cell.follow(problem, "covey set")
    works(cell, problem)


@kind("failing/new_version", cause="The new version fails, and an earlier one has worked.", fix="Run the printed `covey rollback`.")
def new_version(cell):
    cell.run(job(f"command = {IDLE}"), wait=True)
    cell.run(job(shell("exit 3"), "update = { rollback = false, start_first = false }"))
    problem = cell.expect(r"code 3.*return to version 1, which worked", "why web")
    cell.follow(problem, "covey rollback")
    works(cell, problem)


@kind("failing/missing_secret", cause="A secret of the job does not exist.", fix="Set it with the printed command.")
def missing_secret(cell):
    cell.run(job(f'command = {IDLE}\nsecrets = ["token"]'))
    problem = cell.expect(r"set the secret", "why web")
    cell.follow(problem, "covey secret set", {"FILE": cell.write("token", "s3cret")})
    works(cell, problem)


@kind("unhealthy/other_port", cause="The program listens on another port than the job names.", fix="Run the printed `covey set`.")
def other_port(cell):
    cell.run(job(f'command = {HTTPD}\nports = ["http=80"]\nready = {{ tcp = "http", start = "1s" }}'))
    problem = cell.expect(r"forward connections to port 8080", "why web")
    cell.follow(problem, "covey set")
    works(cell, problem)


@kind("unhealthy/only_localhost", cause="The program listens only on 127.0.0.1.", fix="Make it listen on 0.0.0.0.")
def only_localhost(cell):
    def listening_on(address):
        return job(f'command = ["httpd", "-f", "-p", "{address}:8080"]\nports = ["http=8080"]')

    cell.run(listening_on("127.0.0.1"))
    problem = cell.expect(r"make the program listen on 0\.0\.0\.0", "why web")
    cell.run(listening_on("0.0.0.0"))
    works(cell, problem)


@kind("unhealthy/no_such_path", cause="The program does not serve the path of its check.", fix="Correct the path, or check only the port with the printed `covey set`.")
def no_such_path(cell):
    cell.run(job(f'command = {HTTPD}\nports = ["http=8080"]\nready = {{ http = "/healthz", start = "1s" }}'))
    problem = cell.expect(r"404.*does not serve this path", "why web")
    cell.follow(problem, "covey set")
    works(cell, problem)


@kind("unhealthy/failed_check", cause="A check has begun to fail.", fix="Read its output with the printed command, and remove the cause.")
def failed_check(cell):
    check = """ready = { command = ["sh", "-c", "! cat /trouble"], interval = "300ms" }"""
    cell.run(job(f"command = {IDLE}\n{check}"), wait=True)
    cell.covey("exec web -- sh -c 'echo no database > /trouble'")
    problem = cell.expect(r"its task is unhealthy")
    shows(cell, problem, "covey report events", "no database")
    cell.covey("exec web -- rm /trouble")
    works(cell, problem)


@kind("restarting/slow_start", cause="The liveness check ends the program before it has started.", fix="Give the check a longer `start`.")
def slow_start(cell):
    def with_start(time):
        check = f'health = {{ command = ["cat", "/started"], interval = "300ms", start = "{time}" }}'
        return job(f"{shell('sleep 5; touch /started; sleep 9999')}\n{check}")

    cell.run(with_start("1s"))
    problem = cell.expect(r"give its check a longer `start_period`", "why web")
    cell.run(with_start("30s"))
    works(cell, problem)


@kind("unhealthy/not_ready", cause="A task has been starting for a long time.", fix="`covey why JOB` shows what it waits for.")
def not_ready(cell):
    cell.run(job(f'command = {IDLE}\nready = {{ command = ["cat", "/started"] }}'))
    problem = cell.expect(r"has not become ready")
    shows(cell, problem, "covey why", "/started")
    cell.covey("exec web -- touch /started")
    works(cell, problem)


@kind("restarting/crashes", cause="A task runs, but has failed several times.", fix="Read the log of the failed run, and correct the job.")
def crashes(cell):
    volume = 'volumes = [{ name = "data", path = "/data" }]'
    cell.run(job(f"{shell('echo >> /data/runs; [ $(wc -l < /data/runs) -gt 2 ] && exec sleep 9999; echo lost the lock; exit 3')}\n{volume}"))
    cell.covey("wait web", check=False)
    problem = cell.expect(r"(keeps restarting|is running again) after 2 failures")
    shows(cell, problem, "covey logs", "lost the lock")
    cell.run(job(f"command = {IDLE}\n{volume}"))
    works(cell, problem)


def lose_process(cell):
    cell.run(job(f'memory = "32MiB"\n{shell(f"sleep 2; {HUNGRY} & sleep 9999")}'), wait=True)


@kind("restarting/lost_processes", cause="The kernel has killed a process of a task at its memory limit.", fix="Raise the limit with the printed `covey set`.")
def lost_processes(cell):
    lose_process(cell)
    problem = cell.expect(r"has lost processes.*memory")
    shows(cell, problem, "covey why", "memory")
    cell.follow(problem, "covey set")
    works(cell, problem)


@kind("oom_kills/limit", cause="The kernel has killed a process of a task at its memory limit.", fix="Raise the limit with the printed `covey set`.")
def oom_at_limit(cell):
    lose_process(cell)
    problem = cell.expect(r"the kernel killed 1 process.*at the memory limit of 32MiB", "doctor")
    cell.follow(problem, "covey set")
    works(cell, problem)


@kind("oom_kills/node", cause="The kernel has killed a process because the node was out of memory.", fix="Run fewer tasks there, or add a node.")
def oom_on_node(cell):
    cell.run(job(f'command = {IDLE}\nmemory = "256MiB"', 'band = "batch"'), wait=True)
    # A limit on the cgroup above the task acts faster than the node can evict it.
    pid = cell.json("task ls web")["items"][0]["pid"]
    cgroups = dict(line.split(":")[1:] for line in Path(f"/proc/{pid}/cgroup").read_text().split())
    limit = f"memory{cgroups['memory']}/../memory.limit_in_bytes" if "memory" in cgroups else f".{cgroups['']}/../memory.max"
    Path("/sys/fs/cgroup", limit).write_text(str(32 << 20))
    cell.covey("exec web -- dd if=/dev/zero of=/dev/null bs=100M count=1", check=False)
    problem = cell.expect(r"since h1 was out of memory", "doctor", timeout=20)
    problem.says("run fewer there")
    assert "web" in cell.sh("timeout 3 " + problem.says("covey report top")[0], check=False)
    cell.covey("stop web")
    cell.expect_gone(problem)


@kind("failed/exit", cause="A task of a batch job has used up its retries.", fix="Read its log, remove the cause, and run the printed `covey restart`.")
def failed_exit(cell):
    script = "[ -e /data/seen ] && exit; touch /data/seen; echo no input; exit 3"
    cell.run(job(f'{shell(script)}\nvolumes = [{{ name = "data", path = "/data" }}]', 'kind = "batch"\nretries = 0'))
    problem = cell.expect(r"its task has failed.*code 3")
    shows(cell, problem, "covey logs", "no input")
    cell.follow(problem, "covey restart")
    works(cell, problem)


@kind("failed/deadline", cause="A batch job has missed its deadline.", fix="See how far it got, and run the printed `covey restart`.")
def failed_deadline(cell):
    script = "[ -e /data/seen ] && exit; touch /data/seen; sleep 9999"
    cell.run(job(f'{shell(script)}\nvolumes = [{{ name = "data", path = "/data" }}]', 'kind = "batch"\ndeadline = "5s"'))
    problem = cell.expect(r"has failed.*deadline")
    shows(cell, problem, "covey report events", "deadline")
    cell.follow(problem, "covey restart")
    works(cell, problem)


BLOCKED = "A scheduled run does not end, so later runs are missed."


def block_schedule(cell):
    script = "[ -e /data/seen ] && exit; touch /data/seen; echo waiting for a lock; sleep 9999"
    cell.run(job(f'{shell(script)}\nvolumes = [{{ name = "data", path = "/data" }}]', 'kind = "batch"\nschedule = "@every 1m"'))
    cell.lab("clock h1 60")
    cell.until(lambda: "running" in cell.covey("task ls"), "the first run")
    cell.lab("clock h1 300")
    return cell.expect(r"has not ended and blocks the schedule")


@kind("schedule_blocked", cause=BLOCKED, fix="End the run with the printed `covey stop`. A `deadline` ends later runs that hang.")
def stop_blocking_run(cell):
    problem = block_schedule(cell)
    shows(cell, problem, "covey logs", "waiting for a lock")
    cell.follow(problem, "covey set")
    cell.follow(problem, "covey stop")
    cell.expect_gone(problem)


def update(cell, settings, task, count=1):
    top = f'count = {count}\nupdate = {{ watch = "1s", {settings} }}'
    cell.run(job(f"command = {IDLE}", top), wait=True)
    cell.run(job(task, top))


HALTED = "An update has failed, and waits for you."


@kind("update_failed/halted", cause=HALTED, fix="Remove the cause, and run `covey job resume`.")
def resume_halted(cell):
    mount = f'volumes = [{{ host = "{cell.write("flags/other", "").parent}", path = "/flags" }}]'
    update(cell, "rollback = false, retries = 0", f"{shell('cat /flags/go && sleep 9999')}\n{mount}")
    problem = cell.expect(r"the update to version 2 is halted")
    cell.write("flags/go", "")
    cell.follow(problem, "covey job resume")
    works(cell, problem)


@kind("update_failed/halted", cause=HALTED, fix="`covey job abort` returns to the earlier version.")
def abort_halted(cell):
    update(cell, "rollback = false, retries = 0", shell("exit 3"))
    problem = cell.expect(r"the update to version 2 is halted")
    cell.follow(problem, "covey job abort")
    cell.until(lambda: "running" in cell.covey("task ls web"), "the old version")
    cell.expect_gone(problem)


@kind("update_failed/rolled_back", cause="An update has failed, and was rolled back.", fix="Read the log of the failed run, and run the corrected file.")
def rolled_back(cell):
    update(cell, "retries = 0", shell("echo no such table; exit 3"))
    problem = cell.expect(r"the update to version 2 was rolled back")
    shows(cell, problem, "covey logs", "no such table")
    shows(cell, cell.expect(r"correct its file", "why web"), "covey job history", "command")
    cell.run(job(shell("sleep 9999"), 'update = { watch = "1s" }'))
    works(cell, problem)


@kind("update_failed/lost_port", cause="After a rollback, the job lacks a port that it publishes.", fix="Run the corrected file.")
def lost_port(cell):
    top = 'update = { watch = "1s", retries = 0 }\npublish = ["8000:%d"]'
    cell.run(job(f'command = {HTTPD}\nports = ["http=8080"]', top % 8080), wait=True)
    top = top.replace('"]', '", "8001:9090"]') % 8080
    ports = 'ports = ["http=8080", "admin=9090"]'
    cell.run(job(f"{shell('exit 3')}\n{ports}", top))
    problem = cell.expect(r"the published port 8001 does not answer")
    shows(cell, problem, "covey job history", "code 3")
    cell.run(job(f"{shell('httpd -p 9090; httpd -f -p 8080')}\n{ports}", top))
    works(cell, problem)


@kind("update_failed/release", cause="A release of a stack has failed.", fix="`covey why JOB` shows the failure. Deploy the corrected file.")
def failed_release(cell):
    def deploy(script, **options):
        service = f"image: 'app:1', stop_grace_period: 1s, restart: always, command: [sh, -c, '{script}']"
        cell.write("compose.yaml", f"name: shop\nservices:\n  web: {{ {service}, x-covey: {{ update: {{ watch: 1s, retries: 0 }} }} }}\n")
        cell.covey("up --wait", **options)

    deploy("sleep 9999")
    deploy("exit 3", check=False)
    problem = cell.expect(r"[Rr]elease 2")
    shows(cell, problem, "covey why", "code 3")
    shows(cell, problem, "covey stack history", "2")
    deploy("sleep 9998")
    cell.expect_gone(problem)


@kind("update_waits/approval", cause="An update waits for approval.", fix="Run `covey job promote`.")
def approval(cell):
    update(cell, 'stages = [1, "approve"]', shell("sleep 9999"), count=2)
    problem = cell.expect(r"waits for approval after 1 of 2 tasks")
    cell.follow(problem, "covey job promote")
    works(cell, problem)


@kind("update_waits/paused", cause="An update is paused.", fix="Run `covey job resume`.")
def paused(cell):
    update(cell, 'stages = [1, "3s"]', shell("sleep 9999"), count=2)
    cell.covey("job pause web")
    problem = cell.expect(r"the update to version 2 is paused")
    cell.follow(problem, "covey job resume")
    works(cell, problem)


@kind("update_waits/no_place", cause="The new version cannot start, so the old tasks stay.", fix="`covey why JOB` shows what would help, and `covey job abort` ends the update.")
def no_place(cell):
    cell.run(job(f'command = {IDLE}\nmemory = "2200MiB"'), wait=True)
    cell.run(job(f'{shell("sleep 9999")}\nmemory = "2200MiB"', "update = { start_first = true }"))
    problem = cell.expect(r"waits for version 2.*memory")
    shows(cell, problem, "covey why", "memory")
    cell.follow(problem, "covey job abort")
    cell.expect_gone(problem)


REGISTRY = """
import hashlib, http.server, json, os
def digest(data):
    return "sha256:" + hashlib.sha256(data).hexdigest()
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        blobs = {name: open(name, "rb").read() for name in ("config", "layer")}
        def entry(kind, name):
            return {"mediaType": "application/vnd.oci.image." + kind, "digest": digest(blobs[name]), "size": len(blobs[name])}
        manifest = json.dumps({"schemaVersion": 2, "config": entry("config.v1+json", "config"), "layers": [entry("layer.v1.tar", "layer")]}).encode()
        known = {"": b"{}", "1": manifest, **{digest(data): data for data in (manifest, *blobs.values())}}
        body = known.get(self.path.rpartition("/")[2])
        status = 200 if body else 404
        if os.path.exists("status") and "Authorization" not in self.headers and ("/blobs/" in self.path or self.path == "/v2/"):
            status = int(open("status").read())
        body = body if status == 200 else b"{}"
        self.send_response(status)
        self.send_header("WWW-Authenticate", 'Basic realm="lab"')
        self.send_header("Content-Type", "application/vnd.oci.image.manifest.v1+json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
http.server.ThreadingHTTPServer(("127.0.0.1", 5000), Handler).serve_forever()
"""
PULLED = "localhost:5000/app:1"


def push(cell, version):
    """Replaces the registry's only image. Returns the same image as a file."""
    layer = images.tar({"bin/busybox": Path(shutil.which("busybox")).read_bytes(), "bin/sh": "busybox", "bin/sleep": "busybox", "version": version.encode()})
    cell.write("layer", layer)
    cell.write("config", images.config(layer))
    return cell.write("pushed.tar", images.saved(PULLED, layer))


def fail_pull(cell, plant, pattern):
    """The job is submitted while the registry works, and a node needs its image only after `plant`."""
    push(cell, "first")
    cell.spawn(f"python3 {cell.write('registry.py', REGISTRY)}")
    cell.until(lambda: cell.sh("curl -s localhost:5000/v2/", check=False), "the registry")
    cell.run(job(f"command = {IDLE}", 'require = ["open=yes"]', image=PULLED))
    plant()
    cell.covey("node label h1 open=yes")
    return cell.expect(pattern, "why web")


@kind("failing/registry_down", cause="The registry does not deliver the image.", fix="Pull it again once the registry works.")
def registry_down(cell):
    problem = fail_pull(cell, lambda: cell.write("status", "500"), r"pull the image again")
    (cell.directory / "status").unlink()
    cell.follow(problem, "covey image pull")
    works(cell, problem)


@kind("failing/registry_down", cause="The registry does not deliver the image.", fix="Or load it from a file with the printed commands.")
def load_instead(cell):
    problem = fail_pull(cell, lambda: cell.write("status", "500"), r"load the image from a file")
    cell.follow(problem, "covey image load FILE", {"FILE": "pushed.tar"})
    works(cell, problem)


@kind("failing/needs_login", cause="The registry asks for a login.", fix="Run the printed `covey image login`.")
def needs_login(cell):
    problem = fail_pull(cell, lambda: cell.write("status", "401"), r"log in to the registry")
    cell.sh("echo s3cret | " + problem.offered("covey image login").replace("USER", "ann"))
    works(cell, problem)


DELETED = "The registry no longer has the image."


@kind("failing/image_deleted", cause=DELETED, fix="Use another image.")
def other_image(cell):
    problem = fail_pull(cell, lambda: push(cell, "second"), r"use an image that the registry still has")
    cell.follow(problem, "covey set", {"IMAGE": "app:1"})
    works(cell, problem)


@kind("failing/image_deleted", cause=DELETED, fix="If its tag was pushed again, pull the new content with the printed commands.")
def pushed_again(cell):
    problem = fail_pull(cell, lambda: push(cell, "second"), r"if the tag was pushed again")
    cell.follow(problem, "covey image pull")
    works(cell, problem)
