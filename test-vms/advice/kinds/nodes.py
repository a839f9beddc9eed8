"""Single nodes."""

from pathlib import Path

from catalogue import kind, tested_by
from cell import end
from kinds.node_steps import *


@kind("not_started", cause="The agent cannot start, for example because its keys are damaged.", fix="Correct what the message names, and start the agent again.")
def keys_are_restored(cell):
    files = f"{data(cell, 'h1')}/identity.json {data(cell, 'h1')}/identity.copy"
    cell.lab("kill h1")
    cell.sh(f"mkdir saved && cp -p {files} saved && echo poison | tee {files}")
    # `covey-lab start` would wait for the agent to work.
    agent = cell.spawn(f"covey node agent --data {data(cell, 'h1')}")
    problem = cell.expect(r"the agent on this machine cannot start.*identity\.json", "doctor")
    problem.says(r"correct that, and start the agent again")
    end(agent)
    cell.sh(f"cp -p saved/* {data(cell, 'h1')}")
    cell.lab("start h1")
    cell.expect_gone(problem)
    wait_healthy(cell)


@kind("removed", cause="A node has come back after `covey node rm`.", fix="Run `covey node leave` on it. It can then join as a new node.", hosts=2)
def removed_node_leaves(cell):
    cell.lab("crash h2")
    cell.expect(r"h2 is gone")
    cell.covey("node rm h2")
    cell.lab("boot h2")
    problem = cell.expect(r"h2 was removed from its cell", "doctor", "h2")
    follow_words(cell, problem, r"covey node leave(?= on it)")
    cell.until(lambda: not cell.sh(f"ls {data(cell, 'h2')}/identity.* 2>/dev/null", "h2", check=False), "the agent to forget its cell")
    join_again(cell, "h2")
    cell.expect_gone(problem)


@kind("duplicate_node", cause="A second agent runs with a copy of a node's data directory.", fix="Start the copy with an empty data directory.", hosts=2)
def copy_is_emptied(cell):
    cell.lab("add h3 --bare")
    cell.sh(f"mkdir copy && cp -p {data(cell, 'h2')}/*.json {data(cell, 'h2')}/format copy", "h2")
    second_agent(cell, "h3", "copy", f"{address('h3')}:7411")
    problem = cell.expect(r"another agent runs with the key of h2", "doctor")
    problem.says(r"start the copy with an empty data directory")
    require(address("h3"), cell.follow(problem, "covey report events"))
    cell.lab("crash h3")
    cell.lab("boot h3")
    second_agent(cell, "h3", "/srv/empty", f"{address('h3')}:7411")
    # A copy counts as running for a minute after it was last seen.
    cell.expect_gone(problem, timeout=120)


IMPOSSIBLE = "A node reports a capacity that no machine has."
IMPOSSIBLE_FIX = "Restart its agent with `--capacity`. If others may control it, remove it with `covey node rm --force`."
tested_by(
    "capacity/impossible",
    cause=IMPOSSIBLE,
    fix=IMPOSSIBLE_FIX,
    test="agent/core/tests/place/survey.rs::an_impossible_capacity_is_no_problem_once_the_node_reports_a_real_one",
)


@kind("capacity/worker", cause="A worker reports more resources than the cell counts for it.", fix="If it has that much, run `covey node capacity`.", hosts=2)
def worker_gets_its_capacity(cell):
    demote(cell, "h2")
    cell.covey("node capacity h2 cpu=500m")
    restart(cell, "h2")
    problem = cell.expect(r"the worker h2 reports more cpu")
    follow_words(cell, problem, r"covey node capacity h2 RESOURCE=AMOUNT", {"RESOURCE": "cpu", "AMOUNT": 4})
    cell.expect_gone(problem)


SLOW_NODE_TEST = "agent/core/src/node/resources/slowness.rs::a_node_is_not_slow_half_an_hour_after_the_cause_has_ended"
tested_by("slow_node/cpu", cause="Tasks wait for a node's CPU.", fix="End the programs outside covey that use it, or lift the limit of the agent's cgroup.", test=SLOW_NODE_TEST)
tested_by("slow_node/disk", cause="Tasks wait for a node's disk.", fix="End the programs that keep it busy, or repair it.", test=SLOW_NODE_TEST)

DISK_SHORT = "A node's disk is nearly full."


def fill_disk(cell, path):
    """Leaves 60 MiB, of the 100 MiB that a node keeps free."""
    free = f"$(df -B1 --output=avail {data(cell, 'h1')} | tail -1)"
    cell.sh(f"fallocate -l $(({free} - (60 << 20))) {path}")
    return cell.expect(r"the disk of h1 has .* left", "doctor")


@kind("disk/short", cause=DISK_SHORT, fix="Delete files of other programs, and run `covey image prune`.")
def other_files_are_deleted(cell):
    problem = fill_disk(cell, data(cell, "h1") / "other")
    problem.says(r"delete files of other programs")
    follow_words(cell, problem, r"covey image prune")
    cell.sh(f"rm {data(cell, 'h1')}/other")
    cell.expect_gone(problem)


@kind("disk/short", cause=DISK_SHORT, fix="`covey volume rm-files` deletes files in a volume for good.")
def volume_files_are_deleted(cell):
    cell.run(job("db", task='volumes = [{ name = "data", path = "/data" }]'), wait=True)
    cell.covey("stop db --wait")
    problem = fill_disk(cell, data(cell, "h1") / "volumes/root/db/0/data/large")
    require(r"db", follow_words(cell, problem, r"covey volume ls"))
    command = problem.says(r"covey volume rm-files(?= deletes files)")[0]
    cell.sh(f"{command} db/0/data large")
    cell.expect_gone(problem)


@kind("disk/filled", cause="A node has stopped a task for filling its disk.", fix="Make the task write less. `covey why TASK` shows what happened.")
def task_fills_the_disk(cell):
    fills = '["sh", "-c", "sleep 2; for i in `seq 999`; do fallocate -l 32M /fill$$i; sleep 0.1; done"]'
    cell.run(job("app").replace(IDLE, fills))
    problem = cell.expect(r"h1 has stopped root/app/0 for filling its disk", "doctor")
    require(r"writable layer", cell.follow(problem, "covey why", check=False))
    cell.run(job("app"))
    cell.expect_gone(problem)


tested_by(
    "disk/growing",
    cause="A node's disk will be full within hours.",
    fix="Free space, enlarge the disk, or move the growing volume with `covey volume move`.",
    test="agent/core/src/eviction/disk_growth/tests.rs::a_forecast_ends_when_space_is_freed_or_the_growing_volume_has_moved",
)


@kind("disk_failed", cause="A node's disk accepts no writes.", fix="Save the files that you need with `covey task cp`. Then repair the file system, which can lose files, and reboot.", hosts=2)
def disk_is_repaired(cell):
    cell.run(job("db", "h2", task='volumes = [{ name = "data", path = "/data" }]'), wait=True)
    cell.covey("exec db -- sh -c 'echo kept > /data/row; sync /data/row'")
    cell.lab("fail-disk h2")
    problem = cell.expect(r"the disk of h2 has failed", "doctor")
    cell.sh(f"{problem.says('covey task cp')[0]} db/0:/data/row row")
    require(r"kept", cell.sh("cat row"))
    cell.lab("reboot h2")
    wait_alive(cell, 2)
    cell.expect_gone(problem)
    problem.says(r"covey task cp.*fsck.*can lose.*reboot")


tested_by(
    "no_io_weights",
    cause="A disk is not shared by weight.",
    fix="Use the IO scheduler bfq, or io.cost on cgroup v2.",
    test="cli/tests/it/nodes/disk.rs::the_hint_about_weights_ends_when_the_disk_gets_bfq",
)


# All labs on this machine would see the orphans, so this needs a test that runs alone.
tested_by(
    "orphans",
    cause="Containers run whose node's data directory was deleted.",
    fix="Stop them with `covey node prune`.",
    test="cli/tests/it/orphans.rs::containers_without_a_data_directory_are_found_and_stopped",
)


@kind("retrying/ports", cause="Other processes use all ports that a node allocates.", fix="End them. The agent continues by itself.")
def ports_are_released(cell):
    holder = cell.spawn(f"sleep 999 | python3 {Path(__file__).parents[2]}/data/hostile/hold-ports.py > held")
    cell.until(lambda: cell.sh("cat held", check=False).strip().isdigit(), "the ports to be held")
    cell.run(job("api", task='network = "host"\nports = ["http"]'))
    problem = cell.expect(r"h1 keeps retrying: .*other processes use the ports", "doctor")
    problem.says(r"remove the cause")
    end(holder)
    cell.expect_gone(problem)


@kind("retrying/logs", cause="The receiver of logs does not accept them.", fix="Repair it. The logs are sent then.", warnings=["cannot forward logs"])
def log_receiver_returns(cell):
    cell.covey("cell set logs=http://127.0.0.1:4318")
    cell.run(job("app").replace(IDLE, '["sh", "-c", "while sleep 1; do echo line; done"]'))
    problem = cell.expect(r"h1 keeps retrying: cannot forward logs: http://127.0.0.1:4318", "doctor")
    problem.says(r"remove the cause")
    cell.write("receiver.py", RECEIVER)
    cell.spawn("python3 receiver.py")
    cell.expect_gone(problem)


RECEIVER = """
from http.server import BaseHTTPRequestHandler, HTTPServer

class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

HTTPServer(("127.0.0.1", 4318), Receiver).serve_forever()
"""

tested_by(
    "retrying/file_system",
    cause="The file system of a pool or of a volume with a size has failed on a full disk.",
    fix="Free space on the node. It then repairs the file system.",
    test="cli/tests/it/nodes/tenant_disk.rs::a_pool_that_fails_on_a_full_disk_is_repaired_and_keeps_its_synced_data",
)


@kind("worker", cause="On a worker, `covey cell doctor` examines only that node.", fix="Run it on a full node.", hosts=2)
def doctor_runs_on_a_full_node(cell):
    demote(cell, "h2")
    problem = cell.expect(r"h2 is a worker effect", "doctor", "h2")
    problem.says(r"on a full node")
    require(r"h1 yes .* h2 yes", cell.follow(problem, "covey cell doctor", host="h1", check=False))
    cell.expect_gone(problem, host="h1")


NO_FULL_NODE = "A worker sees no full node."


def lose_full_node(cell):
    cell.lab("crash h1")
    return cell.expect(r"h2 is a worker, and no full node is alive", "doctor", "h2")


@kind("no_full_node", cause=NO_FULL_NODE, fix="Start a full node.", hosts=2)
def full_node_returns(cell):
    demote(cell, "h2")
    problem = lose_full_node(cell)
    problem.says(r"start a full node")
    cell.lab("boot h1")
    cell.expect_gone(problem)


@kind("no_full_node", cause=NO_FULL_NODE, fix="If all are lost, restore a snapshot into a new cell, and join the worker to it.", hosts=2)
def snapshot_is_restored(cell):
    demote(cell, "h2")
    cell.run(job("web"), wait=True)
    cell.covey("cell snapshot save cell.snapshot")
    problem = lose_full_node(cell)
    cell.lab("boot h1")
    restart(cell, "h1", empty(cell, "h1"))
    cell.load_image("app:1")
    cell.follow(problem, "covey cell snapshot restore", {"FILE": "cell.snapshot"}, host="h1", typed="yes")
    problem.says(r"join this machine to it")
    cell.lab("reboot h2")
    cell.lab("kill h2")
    cell.sh(empty(cell, "h2"), "h2")
    join_again(cell, "h2")
    cell.expect_gone(problem)
    cell.expect(r"web", "ps")


ON_WORKER = "A worker still runs tasks that now need a full node."
VOLUME = 'volumes = [{ name = "data", path = "/data" }]'


def strand_task(cell, volume=""):
    demote(cell, "h2")
    cell.covey("node drain h1")
    cell.run(job("web", task=volume), wait=True)
    cell.covey("node undrain h1")
    cell.run(job("web", top='require = ["node.role!=worker"]', task=volume))
    return cell.expect(r"the worker h2 still runs tasks that now need a full node: root/web", "doctor")


@kind("on_worker", cause=ON_WORKER, fix="Move them with `covey node drain`.", hosts=2)
def worker_is_drained(cell):
    problem = strand_task(cell)
    follow_words(cell, problem, r"covey node drain h2")
    cell.expect_gone(problem)


@kind("on_worker", cause=ON_WORKER, fix="A task with a volume cannot leave a worker, so undo the change to its job.", hosts=2)
def change_is_undone(cell):
    problem = strand_task(cell, VOLUME)
    cell.run(job("web", task=VOLUME), wait=True)
    cell.expect_gone(problem)
    problem.says(r"undo the change to its job")


@kind("on_worker", cause=ON_WORKER, fix="Or run `covey node promote`, which trusts the node with the whole cell.", hosts=2)
def worker_is_promoted(cell):
    problem = strand_task(cell, VOLUME)
    follow_words(cell, problem, r"covey node promote h2")
    cell.expect_gone(problem)
    problem.says(r"covey node drain.*trust.*covey node promote")


@kind("finding", cause="A node has found a problem with itself. `covey why` lists all such problems under this kind.", fix="Follow the advice for the kind that `covey cell doctor` shows.")
def finding_leads_to_doctor(cell):
    fill_disk(cell, data(cell, "h1") / "other")
    problem = cell.expect(r"the disk of h1 has .* left")
    require(r'"kind": ?"finding"', cell.covey("why --json", check=False))
    require(r"delete files of other programs", cell.follow(problem, "covey cell doctor", check=False))
    cell.sh(f"rm {data(cell, 'h1')}/other")
    cell.expect_gone(problem)
