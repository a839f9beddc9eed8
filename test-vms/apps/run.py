"""run.py notes|blog|alerting: runs a real application from its Compose file on the lab $LAB of three hosts, and reboots its database's host."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import images

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
HOSTS = ["h1", "h2", "h3"]
# Longer than the `--timeout` of any command.
COMMAND_TIMEOUT_S = 660
WAIT_TIMEOUT_S = 240
POLL_INTERVAL_S = 1


class CommandFailed(Exception):
    pass


def lab(*args):
    command = [os.environ["COVEY_LAB"], "--name", os.environ["LAB"], *args]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S)
    if done.returncode != 0:
        raise CommandFailed(f"{shlex.join(args)} exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def shell(command, host="h1"):
    """Runs a command on a host, in this process's working directory."""
    return lab("exec", host, "--", "bash", "-c", f"export no_proxy='*'; cd {shlex.quote(os.getcwd())} && {command}")


def step(command):
    print(f"$ {command}", flush=True)
    output = shell(command)
    print(output, flush=True)
    return output


def curl(url, *options, **form):
    """Returns the command for a request. With form fields, it is a POST."""
    fields = [word for name, value in form.items() for word in ("--data-urlencode", f"{name}={value}")]
    return shlex.join(["curl", "-sS", "--fail-with-body", "--max-time", "60", *options, *fields, url])


def wait_for(text, command, host="h1"):
    """Repeats a command until it succeeds and prints `text`. Returns the output."""
    started = time.monotonic()
    while True:
        try:
            output = shell(command, host)
            if text in output:
                print(f"{host} got {text!r} after {time.monotonic() - started:.0f} s", flush=True)
                return output
        except CommandFailed as failure:
            output = failure
        assert time.monotonic() < started + WAIT_TIMEOUT_S, f"`{command}` on {host} did not print {text!r}, but:\n{output}"
        time.sleep(POLL_INTERVAL_S)


def wait_everywhere(text, command):
    for host in HOSTS:
        wait_for(text, command, host)


def tasks(selection):
    return json.loads(shell(f"covey tasks {selection} --json"))["items"]


def load(*recipes):
    for recipe in recipes:
        images.save(recipe, "image.tar")
        step("covey image load image.tar")
        os.remove("image.tar")


def reboot_host_of(job):
    host = tasks(job)[0]["node"]
    print(f"rebooting {host}, which runs {job}", flush=True)
    lab("reboot", host, "--down", "5")


def separate(job, peer):
    """Makes the traffic between two jobs cross hosts. covey may have packed the whole stack onto one host."""
    taken = tasks(peer)[0]["node"]
    if tasks(job)[0]["node"] == taken:
        target = next(host for host in HOSTS if host != taken)
        step(f"covey volume move {job}/0 {target}")
        wait_for(target, f"covey tasks {job} --json | jq '.items[] | select(.ready) | .node'")


def start(stack):
    shutil.copytree(HERE / stack, stack)
    step(f"covey run {stack}/compose.yaml --wait --timeout 10m")


def follow_tutorial(title, prints=""):
    """Saves the files in one section of the tutorial, and runs its commands, whose output must contain `prints`.

    Commands whose prompt names a node set up the machines. The lab does not need them.
    """
    sections = (ROOT / "docs/tutorial-application.md").read_text().split("\n## ")
    [section] = [section for section in sections if section.startswith(f"{title}\n")]
    for name, content in re.findall(r"```yaml\n# (\S+)\n(.*?)```", section, re.S):
        Path(name).write_text(content)
    output = ""
    for command in re.findall(r"^\$ (.*)", section, re.M):
        command = command.replace(" n1 ", " h1 ").replace("/mnt/backups", "$PWD/backups")
        # The proxy and its certificate appear in the time that a reader takes to type the next command.
        if "covey-proxy" in command or "ca.crt" in command:
            output += wait_for("", command)
        else:
            output += step(command)
    assert prints in output, f"the section {title!r} did not print {prints!r}, but:\n{output}"


def notes():
    """Django, Gunicorn, Celery, PostgreSQL and Redis."""
    url = "http://127.0.0.1:8000/"
    first_note = '{"text": "hello from three machines", "words": 4}'
    load("postgres", "redis", "notes")
    # The Dockerfile needs Docker Hub, so it is not copied. covey then uses the loaded image.
    shutil.copy(ROOT / "examples/notes/compose.yaml", ".")
    follow_tutorial("Start the application", prints="notes-migrate is settled: 1 task succeeded")
    separate("notes-db", "notes-worker")
    assert "Applying notes.0001_initial... OK" in shell("covey logs notes-migrate")
    wait_everywhere('"notes": []', curl(url))
    follow_tutorial("Write a note", prints='{"id": 1}')
    wait_everywhere(first_note, curl(url))

    database_pid = tasks("notes-db")[0]["pid"]
    follow_tutorial("Scale and update")
    wait_everywhere('"title": "Ideas"', curl(url))
    assert len(tasks("notes-web")) == 3
    assert tasks("notes-db")[0]["pid"] == database_pid
    wait_for("No migrations to apply", "covey logs notes-migrate")
    migration_starts = "covey report events notes-migrate | grep 'started with pid'"
    starts_before = shell(migration_starts)
    visits = json.loads(wait_for("visits", curl(url)))["visits"]

    step(f"covey image load {os.environ['CADDY_IMAGE']} --name caddy:2 && covey cell set proxy-image=caddy:2")
    follow_tutorial("Add a domain", prints=first_note)
    os.mkdir("backups")
    follow_tutorial("Back up the database", prints="backed up the volume db of notes-db/0")
    follow_tutorial("Restore the database", prints=first_note)

    follow_tutorial("Reboot the database's machine")
    reboot_host_of("notes-db")
    wait_everywhere(first_note, curl(url))
    wait_for('"id"', curl(url, text="after the reboot"))
    page = wait_for('{"text": "after the reboot", "words": 3}', curl(url))
    assert json.loads(page)["visits"] > visits
    assert tasks("notes-migrate")[0]["state"] == "succeeded"
    assert shell(migration_starts) == starts_before, "the migration ran again"
    follow_tutorial("Clean up")


def blog():
    """WordPress on PHP-FPM, MariaDB and nginx."""
    url = "http://127.0.0.1:8080"
    load("mariadb", "wordpress", "nginx")
    start("blog")
    separate("blog-db", "blog-wordpress")
    wait_for("weblog_title", curl(f"{url}/wp-admin/install.php?step=1"))
    account = {"user_name": "ann", "admin_email": "ann@example.org", "admin_password": "pw", "admin_password2": "pw"}
    installed = shell(curl(f"{url}/wp-admin/install.php?step=2", weblog_title="Three hosts", **account))
    assert "Success!" in installed, installed
    wait_everywhere("<title>Three hosts", curl(url))
    # nginx serves this file itself, from the volume that WordPress has filled.
    wait_for("Theme Name", curl(f"{url}/wp-content/themes/twentytwentythree/style.css"))

    def comment(text):
        wait_for("Dashboard", curl(f"{url}/wp-login.php", "--location", "--cookie-jar", "cookies", log="ann", pwd="pw"))
        shell(curl(f"{url}/wp-comments-post.php", "--cookie", "cookies", comment_post_ID=1, comment=text))
        wait_everywhere(text, curl(f"{url}/?p=1", "--location"))

    comment("before the reboot")
    connect = "bash -c 'timeout 10 bash -c \": < /dev/tcp/db/3306\" && echo open || echo closed'"
    wait_for("open", f"covey exec blog-wordpress -- {connect}")
    assert "closed" in shell(f"covey exec blog-nginx -- {connect}"), "nginx shares no network with the database"

    for job in ["blog-db", "blog-wordpress"]:
        reboot_host_of(job)
        wait_everywhere("before the reboot", curl(f"{url}/?p=1", "--location"))
    comment("after the reboot")
    step("covey stack rm blog --volumes --yes")


def alerting():
    """Prometheus, Alertmanager and the node exporter."""
    query = "http://127.0.0.1:9090/api/v1/query"
    alerts = curl("http://127.0.0.1:9093/api/v2/alerts")
    load("prometheus", "alertmanager", "node-exporter")
    start("alerting")
    separate("alerting-prometheus", "alerting-node-exporter")
    wait_everywhere("node-exporter:9100", curl(query, query="node_memory_MemTotal_bytes > 0"))
    response = json.loads(wait_for("node-exporter:9100", curl(query, query="up == 1")))
    sample_time = response["data"]["result"][0]["value"][0]

    reboot_host_of("alerting-prometheus")
    wait_everywhere("node-exporter:9100", curl(query, query="up", time=sample_time))
    wait_for("node-exporter:9100", curl(query, query=f"up == 1 and timestamp(up) > {time.time()}"))

    # An alert from the start or the reboot must not count as the alert that follows.
    wait_for("count 0", f"{alerts} | jq -r '\"count \\(length)\"'")
    step("covey stop alerting-node-exporter")
    wait_everywhere("ExporterDown", alerts)
    step("covey stack rm alerting --volumes --yes")


if __name__ == "__main__":
    application = {"notes": notes, "blog": blog, "alerting": alerting}[sys.argv[1]]
    with tempfile.TemporaryDirectory(prefix="covey-apps-", dir="/var/tmp") as directory:
        os.chdir(directory)
        application()
