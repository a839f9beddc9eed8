"""Further fixes for the limits of tenants, memory, deployments, voters and jobs that clients cannot reach."""

import itertools
import re
import time
from pathlib import Path

from catalogue import cannot_plant, kind
from cell import IDLE
from kinds import data, heal, jobs, other_fixes, tasks, traffic, voters
from kinds.other_fixes import like, raise_limit, run_as_tenant, succeeds
from kinds.tasks import HTTPD, in_sentence, job, shell, shows, works

# The limits of tenants.

# Each datagram comes from another port, so the kernel tracks it as a new connection.
CLIENTS = """
import socket, struct, sys, time
sender = socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_UDP)
while True:
    for port in range(10000, 10000 + int(sys.argv[1])):
        sender.sendto(struct.pack("!4H", port, 8000, 8, 0), ("10.77.0.1", 0))
    time.sleep(2)
"""

FILL_HALF_OF_TABLE = """
import socket, time
sender = socket.socket(type=socket.SOCK_DGRAM)
while True:
    for number in range(int(open("/proc/sys/net/netfilter/nf_conntrack_max").read()) * 11 // 20):
        sender.sendto(b"x", (f"127.1.{number >> 14}.1", 40000 + number % 16384))
    time.sleep(15)
"""


def receive_clients(cell, quota, count):
    cell.covey("user add ann")
    cell.covey(f"user quota set ann {quota}")
    cell.write("web.toml", job(f'command = {HTTPD}\nports = ["game=8080"]', 'require = ["node=h1"]\npublish = ["8000:8080/udp"]'))
    cell.covey("run web.toml --owner ann --wait")
    cell.spawn(f"python3 {cell.write('clients.py', CLIENTS)} {count}", "h2")


@like(data.tenant_limit, hosts=2)
def tenant_incoming_connections(cell):
    receive_clients(cell, "node-connections=16", 200)
    cell.spawn(f"python3 {cell.write('fill.py', FILL_HALF_OF_TABLE)}")
    cell.expect_gone(raise_limit(cell, "incoming connections", {"=N": "=100000"}))


@like(data.tenant_limit, hosts=2)
def tenant_new_incoming_connections(cell):
    receive_clients(cell, "node-connections=1000", 50000)
    cell.expect_gone(raise_limit(cell, "new incoming connections", {"=N": "=1000000"}))


# A mounted pool gets more inodes only with `CAP_SYS_RESOURCE`, which a sandbox may withhold.
@like(data.tenant_limit, lab_options=["--vm"])
def tenant_files(cell):
    create = "cd /data && seq $(ls | wc -l) 8500 | xargs touch 2>/dev/null"
    run_as_tenant(cell, "node-disk=64MiB", f"command = {IDLE}\nvolumes = [{data.PLAIN}]")
    cell.covey(f"exec ann/web -- sh -c '{create}'", check=False)
    problem = raise_limit(cell, "files", {"SIZE": "512MiB"})
    succeeds(cell, create)
    cell.expect_gone(problem)


# Memory.


def holding(mib):
    return shell(f"dd if=/dev/zero bs={mib}M count=1 | sleep 9999")


def limit_node(cell, name, mib):
    """A limit on the cgroup above the task acts faster than the node can evict it."""
    pid = cell.json(f"task ls {name}")["items"][0]["pid"]
    cgroups = dict(line.split(":")[1:] for line in Path(f"/proc/{pid}/cgroup").read_text().split())
    limit = f"memory{cgroups['memory']}/../memory.limit_in_bytes" if "memory" in cgroups else f".{cgroups['']}/../memory.max"
    limit = Path("/sys/fs/cgroup", limit).resolve()
    limit.write_text(str(mib << 20))
    return limit


@like(tasks.oom_on_node)
def node_for_oom(cell):
    allocate = "exec web -- dd if=/dev/zero of=/dev/null bs=100M count=1"
    cell.run(job(f'command = {IDLE}\nmemory = "256MiB"', 'band = "batch"'), wait=True)
    limit_node(cell, "web", 32)
    cell.covey(allocate, check=False)
    problem = cell.expect(r"since h1 was out of memory", "doctor")
    problem.says("add a node")
    cell.lab("add h2")
    cell.covey("node drain h1")
    cell.until(lambda: [task.get("node") for task in jobs.tasks(cell, "web") if task["state"] == "running"] == ["h2"], "the move")
    cell.covey(allocate)
    cell.expect_gone(problem)


@kind("restarting/node_memory", cause="The kernel has killed a task with an automatic request on a full node.", fix="Set `memory.min` with the printed `covey set`.")
def memory_min(cell):
    cell.run(job('command = ["sh", "-c", "mkfifo /pipe; exec 3<>/pipe; exec dd if=/dev/zero of=/pipe bs=100M"]'), wait=True)
    # The node must have measured the task.
    time.sleep(5)
    limit = limit_node(cell, "web", 150)
    cell.covey("exec web -- sh -c 'dd if=/dev/zero of=/dev/null bs=70M count=1'", check=False)
    limit.write_text(str(2 << 30))
    problem = cell.expect(r"memory\.min", "why web")
    cell.follow(problem, "covey set")
    works(cell, problem)


@kind("unhealthy/request_quota", cause="A quota keeps an automatic request from growing.", fix="An admin raises it with the printed `covey user quota set`.")
def quota_for_automatic_request(cell):
    cell.covey("user add ann")
    cell.covey("user quota set ann production memory=256MiB")
    cell.write("web.toml", job(holding(120), 'band = "production"\ncount = 2'))
    cell.covey("run web.toml --owner ann")
    problem = cell.expect(r"its request cannot grow with its usage: the production quota of ann is used up", "why ann/web")
    cell.follow(problem, "covey user quota set")
    works(cell, problem, "ann/web")


OUTGROWN = {"cause": "Tasks with volumes have outgrown their node.", "lab_options": ["--memory", "1GiB"]}


def outgrow(cell, pattern):
    cell.run(job(f'command = {IDLE}\nmemory = "310MiB"', 'require = ["node=h1"]', "pinned"), wait=True)
    for name in ("db", "other"):
        cell.run(job(f"{holding(330)}\nvolumes = [{data.PLAIN}]", name=name), wait=True)

    def seen():
        return next((name for name in ("db", "other") if pattern in " ".join(cell.covey(f"why {name}", check=False).split())), None)

    return cell.expect(r"its request cannot grow with its usage: the node is full", f"why {cell.until(seen, pattern)}")


@kind("unhealthy/outgrown", fix="Add a node, and run the printed `covey volume move`.", **OUTGROWN)
def node_for_outgrown(cell):
    problem = outgrow(cell, "add a node")
    cell.lab("add h2")
    cell.follow(cell.expect(r"covey volume move", problem.command), "covey volume move")
    cell.expect_gone(problem)
    cell.covey("wait db other")


# Deployments and snapshots.


@like(tasks.failed_release, "Or return to the previous release with the printed `covey rollback`.")
def roll_back_stack(cell):
    def deploy(script, options="--wait"):
        service = f"image: 'app:1', stop_grace_period: 1s, restart: always, command: [sh, -c, '{script}']"
        cell.write("compose.yaml", f"name: shop\nservices:\n  web: {{ {service}, x-covey: {{ update: {{ watch: 1s, rollback: false }} }} }}\n")
        cell.covey(f"up {options}")

    deploy("sleep 9999")
    deploy("exit 3", "")
    problem = cell.expect(r"return the stack to release 1", "why shop-web")
    cell.follow(problem, "covey rollback shop")
    works(cell, problem, "shop-web")
    cell.until(lambda: "sleep 9999" in cell.covey("exec shop-web -- ps", check=False), "the first release")


@kind("failing/lost_folder", cause="A new volume cannot be filled, because the uploaded folder is deleted.", fix="Run `covey up` again.")
def send_folder_again(cell):
    cell.write("data/notes", "first\n")
    cell.write("compose.yaml", "name: shop\nservices:\n  db: { image: 'app:1', stop_grace_period: 1s, restart: always, command: [sleep, '9999'], volumes: ['./data:/data'] }\n")
    cell.covey("up --wait")
    cell.until(lambda: "covey-fill" not in cell.covey("image ls --json"), "the upload to be deleted", 120)
    cell.covey("stop shop-db --wait")
    cell.covey("volume rm shop-db/0 --yes")
    cell.covey("start shop-db")
    problem = cell.expect(r"no node offers the uploaded folder", "why shop-db")
    cell.follow(problem, "covey up")
    works(cell, problem, "shop-db")
    assert "first" in cell.covey("exec shop-db -- cat /data/notes")


@like(other_fixes.late_backup)
def late_snapshot(cell):
    cell.sh("truncate -s 64M store.img && /sbin/mkfs.ext4 -q store.img && mkdir store && mount -o loop store.img store")
    data.set_store(cell)
    cell.defer(cell.sh, "/sbin/fsfreeze -u store", "h1", False)
    cell.sh("/sbin/fsfreeze -f store")
    cell.covey("cell snapshot schedule '@every 10m'")
    shifts = itertools.count(4500, 4500)

    def is_late():
        cell.lab("clock", "h1", next(shifts))
        time.sleep(3)
        return "scheduled snapshot" in cell.covey("cell doctor", check=False)

    cell.until(is_late, "the snapshot to be late")
    problem = cell.expect(r"the scheduled snapshot of the cell on h1 is more than an hour late", "doctor")
    problem.says("check that the store responds")
    cell.sh("/sbin/fsfreeze -u store")
    cell.expect_gone(problem)


# Nodes.


@like(voters.voter_is_started, "If it has a new address, run `covey node reach`.")
def reach_voter(cell):
    heal.renumber(cell, ["h1", "h2", "h3"])
    cell.until(lambda: "only 1 of 3" in cell.covey("why", check=False), "the agent")
    # Only h1 and h2 find each other, because nobody knows the new address of h3.
    cell.covey("node reach 10.77.9.2")
    problem = cell.expect(r"1 of 3 voters does not answer: h3", "doctor")
    cell.follow(problem, "covey node reach", {"ADDRESS": "10.77.9.3"})
    cell.expect_gone(problem)


# What keeps clients from a job.

UNNUMBERED = "A job on the node's network has no port with a number."


def unnumbered(cell):
    cell.run(job('command = ["sh", "-c", "httpd -f -p $$PORT_api"]\nports = ["api"]\nnetwork = "host"'), wait=True)
    return cell.expect(r"no port of web has a number", "why web")


@kind("connections/no_port_number", cause=UNNUMBERED, fix="Give it one in `ports`.")
def number_port(cell):
    problem = unnumbered(cell)
    ports = problem.says(r"ports = \[.*?\]")[0]
    cell.run(job(f'command = ["sh", "-c", "httpd -f -p $$PORT_api"]\n{ports}\nnetwork = "host"'), wait=True)
    cell.run(job(f"command = {IDLE}", name="client"), wait=True)
    cell.until(lambda: cell.covey("exec client -- timeout 2 wget -qO- http://web:8080/", check=False).strip() == "up", "a connection")
    cell.expect_gone(problem)


@kind("connections/no_port_number", cause=UNNUMBERED, fix="Or use the addresses of `covey job endpoints`.")
def use_endpoints(cell):
    address = re.search(r"[\d.]{7,}:\d+", cell.follow(unnumbered(cell), "covey job endpoints"))[0]
    assert cell.sh(f"curl -s -m 3 {address}") == "up\n"


BAD_GATEWAY = "Most requests for a route fail with status 502 or 503."


def bad_gateway(cell):
    def fails():
        traffic.answers(cell, status="502")
        return "failed with status" in " ".join(cell.covey("why web", check=False).split())

    cell.until(fails, "failed requests")
    return cell.expect(r"requests for \S+ failed with status 502 or 503", "why web")


def recovers(cell, problem):
    traffic.answers(cell)
    cell.spawn("while sleep 0.2; do curl -s -H 'Host: web.test' 'http://127.0.0.1/?[1-20]'; done")
    cell.expect_gone(problem)


H2_ONLY = """
import socket, threading
def serve(client):
    stream = client.makefile("rb")
    if stream.read(24).startswith(b"PRI"):
        client.sendall(bytes([0, 0, 0, 4, 0, 0, 0, 0, 0]))
        while header := stream.read(9):
            stream.read(int.from_bytes(header[:3], "big"))
            if header[3] == 4 and not header[4]:
                client.sendall(bytes([0, 0, 0, 4, 1, 0, 0, 0, 0]))
            if header[3] == 1:
                # A HEADERS frame that ends the stream, with the status 200.
                client.sendall(bytes([0, 0, 1, 1, 5]) + header[5:] + bytes([0x88]))
    client.shutdown(socket.SHUT_RDWR)
server = socket.create_server(("", 9000))
while True:
    threading.Thread(target=serve, args=(server.accept()[0],)).start()
"""


@kind("connections/bad_gateway", cause=BAD_GATEWAY, fix='If the program speaks only HTTP/2, set `protocol = "http2"`.')
def speak_http2(cell):
    def site(protocol):
        relay = 'command = ["nc", "-ll", "-p", "8080", "-e", "nc", "127.0.0.1", "9000"]\nports = ["http=8080"]\nnetwork = "host"'
        return job(relay, f'domain = {{ name = "web.test", tls = "off"{protocol} }}')

    traffic.prepare_proxy(cell)
    cell.spawn(f"python3 {cell.write('server.py', H2_ONLY)}")
    cell.run(site(""), wait=True)
    problem = bad_gateway(cell)
    cell.run(site(", " + problem.says(r'protocol = "\w+"')[0]), wait=True)
    recovers(cell, problem)


@kind("connections/bad_gateway", cause=BAD_GATEWAY, fix="Serve plain HTTP on the route's port.")
def serve_plain_http(cell):
    traffic.prepare_proxy(cell)
    cell.run(traffic.site().replace(HTTPD, '["nc", "-ll", "-p", "8080", "-e", "echo", "nonsense"]'), wait=True)
    problem = bad_gateway(cell)
    problem.says("serves plain HTTP")
    shows(cell, in_sentence(problem, r"covey logs --access \w+"), "covey", "502")
    cell.run(traffic.site(), wait=True)
    recovers(cell, problem)


cannot_plant(
    "failing/unreadable",
    cause="The cell cannot read a job's stored definition.",
    fix="Roll back to a version that `covey job history` lists.",
    reason="The cell accepts only definitions that it can read.",
)
cannot_plant(
    "connections/no_address",
    cause="The cell has used up its service addresses.",
    fix="Delete jobs that you no longer need, and submit the job again.",
    reason="It takes 65,534 services.",
)
