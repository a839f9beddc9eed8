"""Tasks that wait, drains that do not finish, and what holds back the whole cell. The causes of `pending` are the variants of `Infeasible`."""

import re
from concurrent.futures import ThreadPoolExecutor

from catalogue import kind, tested_by
from cell import IDLE, Failure

SCRIPTS = "agent/core/tests/place/scripts"
MODEL = "placement/tests/it"
BATCH = 'kind = "batch"\n'
VOLUME = 'volumes = [{ name = "data", path = "/data" }]\n'
MIRROR = 'volumes = [{ name = "data", path = "/data", copies = 2, size = "64MiB" }]\n'
# Tasks can wait for the file /gate/open, which `open_gate` creates.
UNTIL_GATE = '["sh", "-c", "trap exit TERM; until [ -e /gate/open ]; do sleep 0.2; done"]'
STOPS_AT_GATE = '["sh", "-c", "trap \'until [ -e /gate/open ]; do sleep 0.2; done; exit\' TERM; sleep 9999 & wait"]'
READY_AT_GATE = 'ready = { command = ["test", "-e", "/gate/open"], interval = "200ms" }\n'


def job(name, keys="", task="", memory="16MiB", command=IDLE, image="app:1"):
    return f'name = "{name}"\n{keys}\n[task]\nimage = "{image}"\ncommand = {command}\nmemory = "{memory}"\nsettle = "100ms"\n{task}'


def gate(cell):
    (cell.directory / "gate").mkdir(exist_ok=True)
    cell.directory.chmod(0o755)
    return f'volumes = [{{ host = "{cell.directory}/gate", path = "/gate" }}]\n'


def open_gate(cell):
    cell.write("gate/open", "")


def tasks(cell, name):
    return cell.json(f"task ls {name} --all").get("items", [])


def runs(cell, name, state="running", on=None):
    def all_do():
        now = tasks(cell, name)
        return now and all(task["state"] == state and on in (None, task.get("node")) for task in now)

    cell.until(all_do, f"all tasks of {name} to be {state}")


def start(cell, text):
    cell.run(text)
    runs(cell, re.search(r'name = "(.*)"', text)[1])


def why(cell, name, pattern):
    return cell.expect(pattern, f"why {name}")


def ends(cell, problem, state="running"):
    """The obstacle is gone, and the job that it held back has started."""
    cell.expect_gone(problem)
    runs(cell, problem.command.split()[1].split("/")[0], state)


def fixes(cell, name, pattern, beginning):
    problem = why(cell, name, pattern)
    cell.follow(problem, beginning)
    ends(cell, problem)


def fixes_from_list(cell, name, pattern, beginning):
    """Follows the fix that `covey why` offers without a name, after the command that shows more."""
    problem = cell.expect(pattern)
    if not re.search(pattern, cell.follow(problem, "covey why")):
        raise Failure(f"`covey why {name}` does not show the cause")
    cell.follow(problem, beginning)
    cell.expect_gone(problem)
    runs(cell, name)


def only_on(cell, name, node, keys="", **options):
    """Starts a job on this node, without a rule that keeps it there."""
    others = [other["name"] for other in cell.json("node ls")["items"] if other["name"] != node]
    for other in others:
        cell.covey(f"node drain {other}")
    start(cell, job(name, keys, **options))
    for other in others:
        cell.covey(f"node undrain {other}")


def cause(name, text, fix, **options):
    return kind(f"pending/{name}", cause=text, fix=fix, **options)


def modelled(name, text, fix, test):
    tested_by(f"pending/{name}", cause=text, fix=fix, test=test)


def follower(cell):
    """A node that is neither the placer nor the host of the commands."""
    return next(node["name"] for node in cell.json("node ls")["items"] if not node.get("placer") and node["name"] != cell.via)


# Room.

NO_ROOM = "No node has enough free memory, CPU or disk for the task."
MAKE_ROOM = "`covey why JOB` offers what works: a smaller request, fewer tasks, a higher priority, or stopping another job."
MEMORY = r"memory: needs"


@cause("insufficient_resource", NO_ROOM, MAKE_ROOM)
def request_less(cell):
    cell.run(job("big", memory="64GiB"))
    fixes(cell, "big", MEMORY, "covey set big task.memory")


@cause("insufficient_resource", NO_ROOM, MAKE_ROOM)
def request_what_is_free(cell):
    cell.run(job("big", memory="5GiB"))
    fixes_from_list(cell, "big", MEMORY, "covey set")


@cause("insufficient_resource", NO_ROOM, MAKE_ROOM)
def scale_down(cell):
    cell.run(job("big", "count = 3", memory="1500MiB"))
    fixes(cell, "big", MEMORY, "covey scale")


@cause("insufficient_resource", NO_ROOM, MAKE_ROOM)
def keep_the_placed_tasks(cell):
    cell.run(job("big", "count = 3", memory="1500MiB"))
    fixes_from_list(cell, "big", MEMORY, "covey scale")


@cause("insufficient_resource", NO_ROOM, MAKE_ROOM)
def raise_priority(cell):
    start(cell, job("hog", 'band = "batch"', memory="3GiB"))
    cell.run(job("big", 'band = "free"', memory="3GiB"))
    fixes(cell, "big", MEMORY, "covey set big band=")


@cause("prod_is_not_evicted", NO_ROOM, MAKE_ROOM)
def stop_other_job(cell):
    start(cell, job("hog", "priority = 210", memory="3GiB"))
    cell.run(job("big", memory="3GiB"))
    fixes(cell, "big", r"would need to evict prod tasks", "covey stop")


RESERVED = "The rest of a node's disk is reserved for production."
RESERVED_FIX = "Free some space, or raise the job's band."


def short_of_disk(cell):
    start(cell, job("web"))
    data = cell.lab_directory / "h1/data"
    cell.sh(f"fallocate -l $(($(df -B1 --output=avail {data} | tail -n 1) - 90000000)) {data}/filler")
    cell.until(lambda: cell.json("node ls")["items"][0]["short"], "the node to be short of space")
    cell.run(job("low", 'band = "free"'))
    return why(cell, "low", r"reserved for production")


@cause("reserved_for_prod", RESERVED, RESERVED_FIX)
def raise_band(cell):
    problem = short_of_disk(cell)
    cell.follow(problem, "covey set low band=")
    ends(cell, problem)


@cause("reserved_for_prod", RESERVED, RESERVED_FIX)
def free_space(cell):
    problem = short_of_disk(cell)
    cell.sh(f"rm {cell.lab_directory}/h1/data/filler")
    ends(cell, problem)


@cause("other_stage", NO_ROOM, MAKE_ROOM, hosts=2)
def stage_lacks_room(cell):
    cell.covey("node label h1 zone=a")
    start(cell, job("hog", 'require = ["node=h1"]', memory="3GiB"))
    only_on(cell, "web", "h1", 'update = { stages = ["zone=a"], watch = "100ms" }')
    cell.covey("wait web")
    cell.covey("set web task.memory=2GiB task.env.V=2")
    fixes(cell, "web", r"the update has not reached h2 yet", "covey stop")


GANG = "The tasks of a gang do not all fit at once."


@cause("gang_does_not_fit", GANG, "Lower their request, or stop another job.")
def gang_lacks_room(cell):
    start(cell, job("hog", 'band = "batch"', "estimate = false", memory="2GiB"))
    cell.run(job("gang", BATCH + "gang = true\ncount = 3", memory="1GiB"))
    fixes(cell, "gang", r"start together, and there is room for", "covey stop")


@cause("gang_does_not_fit", GANG, "Lower their request, or stop another job.")
def gang_requests_less(cell):
    start(cell, job("hog", task="estimate = false", memory="2GiB"))
    cell.run(job("gang", BATCH + "gang = true\ncount = 3", memory="1GiB"))
    fixes(cell, "gang", r"start together, and there is room for", "covey set gang task.memory")


@cause("gang_too_large", GANG, "Lower their request, or stop another job.")
def gang_exceeds_cell(cell):
    cell.run(job("gang", BATCH + "gang = true\ncount = 3", memory="2GiB"))
    fixes(cell, "gang", r"even the empty cell could hold only 2", "covey set")


QUEUE = "A batch task waits for its turn, in the queue or because of `parallelism`."
QUEUE_FIX = "Wait. It starts when earlier tasks finish."


@cause("parallelism", QUEUE, QUEUE_FIX)
def parallelism(cell):
    cell.run(job("work", BATCH + "count = 2\nparallelism = 1", gate(cell), command=UNTIL_GATE))
    problem = why(cell, "work", r"`parallelism` = 1 is reached")
    open_gate(cell)
    ends(cell, problem, "succeeded")


def queue(cell, name, pattern):
    start(cell, job("first", BATCH, gate(cell), memory="3GiB", command=UNTIL_GATE))
    cell.run(job("large", BATCH, memory="4000MiB", command='["true"]'))
    cell.run(job("small", BATCH, memory="512MiB", command='["true"]'))
    problem = why(cell, name, pattern)
    problem.says(r"wait: it starts by itself")
    open_gate(cell)
    ends(cell, problem, "succeeded")


@cause("in_queue", QUEUE, QUEUE_FIX)
def in_queue(cell):
    queue(cell, "small", r"number 2 of 2 in the queue")


@cause("has_reservation", QUEUE, QUEUE_FIX)
def has_reservation(cell):
    queue(cell, "large", r"room is reserved for the job on h1")


@cause("reserved_for_other", QUEUE, QUEUE_FIX)
def reserved_for_other(cell):
    queue(cell, "small", r"reserved for a job that is ahead")


PORTS = "A task on the host network needs a port that is taken, or the node has no ports left."
PORTS_FIX = "Stop the job that has the port, or run fewer tasks."


@cause("host_port_taken", PORTS, PORTS_FIX)
def host_port_of_own_job(cell):
    cell.run(job("web", "count = 2", 'network = "host"\nports = ["http=8080"]'))
    fixes(cell, "web", r"another task has the host port 8080", "covey scale")


@cause("host_port_taken", PORTS, PORTS_FIX)
def host_port_of_other_job(cell):
    start(cell, job("old", task='network = "host"\nports = ["http=8080"]'))
    cell.run(job("web", task='network = "host"\nports = ["http=8080"]'))
    fixes(cell, "web", r"another task has the host port 8080", "covey stop")


modelled("insufficient_ports", PORTS, PORTS_FIX, f"{MODEL}/explain/advice.rs::stopping_the_job_that_has_all_ports_of_a_node_lets_the_task_run")


# Rules of the job.

LABEL = "No node with room has the labels in `require`."
LABEL_FIX = "Label a node, or drop the condition."


@cause("no_matching_node", LABEL, LABEL_FIX)
def label_node(cell):
    cell.run(job("db", 'require = ["disk=ssd"]'))
    fixes(cell, "db", r"no node has disk=ssd", "covey node label")


@cause("no_matching_node", LABEL, LABEL_FIX)
def label_node_from_list(cell):
    cell.run(job("db", 'require = ["disk=ssd"]'))
    fixes_from_list(cell, "db", r"no node has disk=ssd", "covey node label")


@cause("no_matching_node", LABEL, LABEL_FIX)
def drop_condition(cell):
    cell.run(job("db", 'require = ["disk in (ssd,nvme)", "cores>=1"]'))
    fixes(cell, "db", r"no node has disk", "covey set")


@cause("unmet_constraint", LABEL, LABEL_FIX, hosts=2)
def label_second_node(cell):
    cell.covey("node label h1 disk=ssd")
    cell.run(job("db", 'count = 2\nrequire = ["disk=ssd"]', memory="3GiB"))
    fixes(cell, "db", r"h2 has no label disk", "covey node label")


@cause("other_values", LABEL, LABEL_FIX)
def system_job_fits_nowhere(cell):
    cell.run(job("each", 'kind = "system"\nrequire = ["disk=ssd"]'))
    problem = cell.expect(r"requires disk=ssd, which is not true of h1")
    cell.follow(problem, "covey show")
    cell.covey("node label h1 disk=ssd")
    cell.expect_gone(problem)
    runs(cell, "each")


@cause("taint", "The nodes have a taint.", "Add it to `tolerate`.")
def tolerate(cell):
    cell.covey("node label h1 taint=db")
    cell.run(job("web"))
    fixes(cell, "web", r"h1 has the taint db", "covey set")


@cause("max_per", "The job has more tasks than `max_per` allows.", "Raise `max_per`, or run fewer tasks.")
def raise_max_per(cell):
    cell.run(job("web", "count = 3\nmax_per = { node = 1 }"))
    fixes(cell, "web", r"`max_per` node = 1 is reached", "covey set")


@cause("max_per", "The job has more tasks than `max_per` allows.", "Raise `max_per`, or run fewer tasks.")
def scale_to_max_per(cell):
    cell.run(job("web", "count = 3\nmax_per = { node = 1 }"))
    fixes(cell, "web", r"`max_per` node = 1 is reached", "covey scale")


modelled(
    "no_variant",
    "The image has no variant for the node's architecture.",
    "Build it for that architecture, and run the job again.",
    f"{MODEL}/planner/architectures.rs::a_waiting_task_runs_once_its_image_has_the_variant",
)


STOPPED = "The job or the task was stopped."


@cause("job", STOPPED, "Start it.")
def stopped_job(cell):
    start(cell, job("web"))
    cell.covey("stop web")
    fixes(cell, "web", r"the job was stopped", "covey start")


@cause("job", STOPPED, "Start it.")
def stopped_task(cell):
    start(cell, job("web", "count = 2"))
    cell.covey("stop web/1")
    fixes(cell, "web", r"index 1 was stopped by a user", "covey restart")


# Other jobs.

EARLIER = "The task waits for another job: one in `after` or `depends_on`, its alloc set, or the main job of a sidecar."
EARLIER_FIX = "Start or repair that job."


@cause("after", EARLIER, EARLIER_FIX)
def after(cell):
    cell.run(job("prep", BATCH, gate(cell), command=UNTIL_GATE))
    cell.run(job("web", 'after = ["prep"]'))
    problem = why(cell, "web", r"it starts after prep, which is not ready yet")
    open_gate(cell)
    ends(cell, problem)


@cause("after_failed", EARLIER, EARLIER_FIX)
def after_failed(cell):
    cell.run(job("prep", BATCH + "retries = 0", gate(cell), command='["test", "-e", "/gate/open"]'))
    cell.run(job("next", BATCH + 'after = ["prep"]'))
    problem = why(cell, "next", r"prep failed, and this job starts after it")
    open_gate(cell)
    cell.covey("restart prep")
    ends(cell, problem)


@cause("dependency", EARLIER, EARLIER_FIX)
def dependency(cell):
    cell.run(job("db", 'require = ["disk=ssd"]'))
    cell.run(job("web", 'depends_on = { db = "started" }'))
    problem = why(cell, "web", r"it depends on db, which is placed first")
    cell.follow(why(cell, "db", r"no node has"), "covey node label")
    ends(cell, problem)


@cause("no_main_task", EARLIER, EARLIER_FIX)
def no_main_task(cell):
    start(cell, job("db"))
    cell.covey("stop db --wait")
    cell.run(job("side", task='sidecar_of = "db"'))
    problem = why(cell, "side", r"sidecar of db/0, which is stopped")
    cell.follow(why(cell, "db", r"stopped"), "covey start")
    ends(cell, problem)


def alloc_set(keys=""):
    return f'name = "slots"\nkind = "alloc"\n{keys}\n[task]\ncpu = 1\nmemory = "256MiB"\n'


@cause("alloc_not_ready", EARLIER, EARLIER_FIX, hosts=2)
def alloc_not_ready(cell):
    cell.covey("cell set lost-after=1h")
    cell.lab("kill h2")
    cell.run(alloc_set('require = ["node=h2"]'))
    cell.run(job("web", 'alloc = "slots"', 'cpu = "100m"'))
    problem = why(cell, "web", r"it waits for its alloc slots/0")
    cell.lab("start h2")
    ends(cell, problem)


@cause("alloc", EARLIER, EARLIER_FIX)
def alloc_without_node(cell):
    cell.run(alloc_set('require = ["disk=ssd"]'))
    cell.run(job("web", 'alloc = "slots"', 'cpu = "100m"'))
    problem = why(cell, "web", r"its alloc of slots has no place")
    cell.follow(why(cell, "slots", r"no node has"), "covey node label")
    ends(cell, problem)


@cause("alloc", "The job has more tasks than its alloc set.", "Scale the alloc set.")
def too_few_allocs(cell):
    cell.run(alloc_set())
    cell.run(job("web", 'alloc = "slots"\ncount = 2', 'cpu = "100m"'))
    fixes(cell, "web", r"slots", "covey scale slots")


TIED = "The task's volume, its main job or its sidecar's volume is on a node that cannot take it."
TIED_FIX = "Make room on that node, or end its drain."


@cause("sidecar", TIED, TIED_FIX, hosts=2)
def sidecar_lacks_room(cell):
    start(cell, job("db", memory="3GiB"))
    cell.run(job("side", task='sidecar_of = "db"', memory="2GiB"))
    fixes(cell, "side", r"it is a sidecar of db/0, which is on h", "covey set")


@cause("volume", TIED, TIED_FIX, hosts=2)
def volume_on_drained_node(cell):
    only_on(cell, "db", "h2", task=VOLUME)
    cell.covey("stop db --wait")
    cell.covey("node drain h2")
    cell.covey("start db")
    fixes(cell, "db", r"the data of its volume data is on h2", "covey node undrain")


@cause("volume_of_sidecar", TIED, TIED_FIX, hosts=2)
def volume_of_sidecar(cell):
    only_on(cell, "db", "h2")
    start(cell, job("side", task='sidecar_of = "db"\n' + VOLUME))
    cell.covey("stop db --wait")
    cell.covey("node drain h2")
    cell.covey("start db")
    fixes(cell, "db", r"the volumes of its sidecar side are on h2", "covey node undrain")


@cause("volume_of_other_service", "Another service of the stack has the task's volume.", "Stop that service, and run the Compose file again.")
def volume_of_other_service(cell):
    def compose(service):
        command = IDLE.replace("$", "$$")
        return f"name: shop\nservices:\n  {service}: {{ image: 'app:1', command: {command}, volumes: ['data:/data'] }}\nvolumes: {{ data: }}\n"

    cell.write("compose.yaml", compose("old"))
    cell.covey("up --wait")
    volume = 'volumes = [{ name = "data", path = "/data", of_stack = true }]'
    cell.run(job("shop-new", 'stack = "shop"', volume))
    problem = why(cell, "shop-new", r"the stack's volume data belongs to shop-old")
    problem.says(r"stop it and run the Compose file again")
    cell.covey("stop shop-old --wait")
    cell.write("compose.yaml", compose("new"))
    cell.covey("up")
    ends(cell, problem)


# Nodes.

DRAINED = "The nodes that fit are being drained."


@cause("draining", DRAINED, "End a drain.")
def undrain(cell):
    cell.covey("node drain h1")
    cell.run(job("web"))
    fixes(cell, "web", r"h1 is being drained", "covey node undrain")


@cause("draining", DRAINED, "End a drain.")
def undrain_from_list(cell):
    cell.covey("node drain h1")
    cell.run(job("web"))
    fixes_from_list(cell, "web", r"h1 is being drained", "covey node undrain")


AWAY = "The node that the task needs is gone, disconnected or shutting down, or its disk has failed."
AWAY_FIX = "Bring the node back."


@cause("gone", AWAY, AWAY_FIX, hosts=3)
def node_gone(cell):
    node = follower(cell)
    cell.lab("crash", node)
    cell.run(job("web", f'require = ["node={node}"]'))
    problem = why(cell, "web", rf"{node} is gone")
    cell.lab("boot", node)
    ends(cell, problem)


modelled("disconnected", AWAY, AWAY_FIX, f"{SCRIPTS}/sessions/joins.txt")
modelled("no_node", AWAY, AWAY_FIX, f"{MODEL}/explain/advice.rs::the_first_node_gets_the_task_that_waited_for_one")


@cause("shutting_down", AWAY, AWAY_FIX, hosts=2)
def node_shuts_down(cell):
    start(cell, stopping_at_gate(cell, 'require = ["node=h2"]'))
    with ThreadPoolExecutor() as background:
        reboot = background.submit(cell.lab, "reboot h2", timeout=120)
        try:
            cell.expect(r"alive, shutdown", "node ls")
            cell.run(job("new", 'require = ["node=h2"]'))
            problem = why(cell, "new", r"h2 is shutting down")
        finally:
            open_gate(cell)
        reboot.result()
    ends(cell, problem)


@cause("no_task_network", "A node cannot give tasks an address, for example because a route overlaps theirs.", "Run the command in the message.")
def route_overlaps(cell):
    block = cell.until(lambda: cell.json("node ls")["items"][0]["blocks"])[0]
    cell.lab("kill h1")
    cell.sh(f"ip route add {block.rsplit('.', 2)[0]}.0.0/16 dev $(ip -o -4 addr | awk '/10.77.0.1/ {{print $2}}')")
    cell.lab("start h1")
    cell.expect(r"overlaps", "node ls")
    cell.run(job("web"))
    fixes(cell, "web", r"overlaps the addresses of the tasks", "covey cell set range=")


@cause("volume_unavailable", AWAY, AWAY_FIX, hosts=3)
def volume_on_gone_node(cell):
    node = follower(cell)
    only_on(cell, "db", node, task=VOLUME)
    cell.lab("crash", node)
    problem = why(cell, "db", rf"volume.*{node}.*gone")
    cell.lab("boot", node)
    ends(cell, problem)


@cause("disk_failed", AWAY, AWAY_FIX, hosts=3)
def disk_failed(cell):
    node = follower(cell)
    cell.lab("fail-disk", node)
    cell.run(job("web", f'require = ["node={node}"]'))
    problem = why(cell, "web", rf"the disk of {node} has failed")
    cell.lab("crash", node)
    cell.lab("boot", node)
    ends(cell, problem)


@cause("unheard", "After a recovery, a strict singleton may still run on a lost node.", "If that node is off, say so with `covey cell recover --off`.", hosts=3)
def unheard(cell):
    only_on(cell, "one", "h2", 'singleton = "strict"\nlease = "3s"')
    cell.lab("crash h2")
    cell.lab("crash h3")
    cell.until(lambda: "error" not in cell.covey("cell recover --yes", check=False), "the recovery")
    fixes(cell, "one", r"which the recovery has not reached", "covey cell recover --off")


modelled(
    "refused",
    "A node has refused the task, for the reason shown.",
    "covey tries again by itself. `covey restart` tries at once.",
    f"{MODEL}/explain/advice.rs::a_restart_offers_a_refused_task_again",
)


@cause("unhealthy", "The task has a node, but is not ready.", "See `unhealthy` and `failing`.")
def not_ready(cell):
    cell.run(job("web", task=gate(cell) + READY_AT_GATE))
    problem = why(cell, "web", r"it is running, but")
    open_gate(cell)
    ends(cell, problem)


# Mirrored volumes.


@cause("no_room_for_disk_image", "No node has the disk space for the task's mirrored volumes.", "Free some space, or give them a smaller `size`.", hosts=2)
def mirror_too_large(cell):
    cell.run(job("db", task=MIRROR.replace("64MiB", "8GiB")))
    problem = why(cell, "db", r"its mirrored volumes need 8GiB")
    problem.says(r"smaller `size`")
    cell.run(job("db", task=MIRROR))
    ends(cell, problem)


@cause("cannot_mirror", "No node can hold mirrored volumes.", "Install or repair what the message names.")
def cannot_mirror(cell):
    program = "$(PATH=$PATH:/sbin:/usr/sbin; realpath $(which mkfs.ext4))"
    cell.lab("kill h1")
    cell.sh(f"mount --bind /bin/false {program}")
    cell.lab("start h1")
    cell.run(job("db", task=MIRROR))
    problem = why(cell, "db", r"h1 cannot hold volumes with `copies = 2`")
    problem.says("mkfs.ext4.*reinstall the package e2fsprogs")
    cell.sh(f"umount {program}")
    # The node would notice by itself within a minute, which the entry for the kind `cannot_mirror` tests.
    cell.lab("kill h1")
    cell.lab("start h1")
    ends(cell, problem)


def mirrored(cell):
    """Starts the job `db`, and returns the nodes of its primary and its secondary."""
    start(cell, job("db", task=MIRROR, memory="3GiB"))
    cell.expect(r"in.sync", "volume ls")
    primary = tasks(cell, "db")[0]["node"]
    return primary, "h2" if primary == "h1" else "h1"


@cause("reserved_for_mirrors", NO_ROOM, MAKE_ROOM, hosts=2)
def room_for_failover(cell):
    mirrored(cell)
    cell.run(job("web", memory="2GiB"))
    fixes(cell, "web", r"reserved for mirrored volumes and their failover", "covey stop")


@cause("no_handover", "A mirrored volume cannot leave its node, because the other copy cannot take over.", "Repair the node of that copy, or end its drain.", hosts=2)
def no_handover(cell):
    primary, secondary = mirrored(cell)
    cell.covey(f"node drain {secondary}")
    cell.covey(f"node drain {primary}")
    problem = why(cell, "db", r"cannot take over|only in-sync copy")
    cell.follow(cell.expect(r"the drain waits for"), "covey volume ls")
    cell.covey(f"node undrain {secondary}")
    cell.expect_gone(problem)
    runs(cell, "db", on=secondary)


# Steps that end by themselves.

STEP = "A step is under way, such as an offer, a stop, a handover, the end of a lease or a new placer's first reports."
STEP_FIX = "Wait. It ends by itself."
TURN = "The task keeps running until it is its turn in an update or a drain."


modelled("offered", STEP, STEP_FIX, f"{SCRIPTS}/sessions/unanswered_offer.txt")
modelled("not_reported", STEP, STEP_FIX, f"{SCRIPTS}/sessions/first_reports.txt")
modelled("may_run_there", STEP, STEP_FIX, f"{SCRIPTS}/sessions/new_placer.txt")
modelled("recording_completion", STEP, STEP_FIX, f"{SCRIPTS}/jobs/success_not_wanted.txt")
modelled("untried", STEP, STEP_FIX, f"{MODEL}/updates.rs::what_starts_anew_elsewhere_has_the_version_of_its_index")
modelled("unmeasured", STEP, STEP_FIX, f"{MODEL}/planner/sizing.rs::an_unknown_job_starts_sixteen_tasks_on_each_node_and_then_as_many_as_fit")


@cause("renaming_volumes", STEP, STEP_FIX, hosts=2)
def renaming_volumes(cell):
    start(cell, job("old", 'require = ["node=h2"]', VOLUME))
    cell.covey("stop old --wait")
    cell.covey("cell set lost-after=1h")
    cell.lab("kill h2")
    cell.spawn("covey volume rename old/0 db/0")
    cell.expect(r"db/0", "volume ls")
    cell.run(job("db", task=VOLUME))
    problem = why(cell, "db", r"h2 has not finished renaming")
    cell.lab("start h2")
    ends(cell, problem)


def stopping_at_gate(cell, keys="", task=""):
    return job("web", keys, gate(cell) + 'grace = "1m"\n' + task, command=STOPS_AT_GATE)


@cause("stopping_copy", STEP, STEP_FIX, hosts=2)
def stopping_copy(cell):
    start(cell, stopping_at_gate(cell, "update = { start_first = false }"))
    cell.covey(f"node drain {tasks(cell, 'web')[0]['node']}")
    problem = why(cell, "web", r"must end first")
    open_gate(cell)
    ends(cell, problem)


@cause("older_job", STEP, STEP_FIX)
def older_job(cell):
    start(cell, stopping_at_gate(cell))
    cell.covey("stop web")
    cell.run(job("web"))
    problem = why(cell, "web", r"an older job of this name has not ended")
    open_gate(cell)
    ends(cell, problem)


@cause("lease", STEP, STEP_FIX, hosts=3)
def lease(cell):
    node = follower(cell)
    only_on(cell, "one", node, 'singleton = "strict"')
    cell.lab("crash", node)
    ends(cell, why(cell, "one", r"it starts when its lease of 10s has ended"))


@cause("gang_waits", STEP, STEP_FIX)
def gang_backs_off(cell):
    cell.run(job("gang", BATCH + "gang = true\ncount = 2\nretries = 9", gate(cell), command='["test", "-e", "/gate/open"]'))
    problem = why(cell, "gang", r"the gang starts again after a pause")
    open_gate(cell)
    ends(cell, problem, "succeeded")


@cause("handover", STEP, STEP_FIX, hosts=2)
def handover(cell):
    volumes = gate(cell).replace("[", '[{ name = "data", path = "/data", copies = 2, size = "64MiB" }, ')
    start(cell, job("db", task=volumes + 'grace = "1m"', command=STOPS_AT_GATE))
    cell.expect(r"in.sync", "volume ls")
    primary = tasks(cell, "db")[0]["node"]
    cell.covey(f"node drain {primary}")
    problem = why(cell, "db", r"hand")
    open_gate(cell)
    cell.expect_gone(problem)
    runs(cell, "db", on="h2" if primary == "h1" else "h1")


@cause("disruption_limit", TURN, STEP_FIX, hosts=2)
def one_at_a_time(cell):
    open_gate(cell)
    stays_ready = 'ready = { command = ["sh", "-c", "[ -e /up -o -e /gate/open ] && touch /up"], interval = "200ms" }'
    only_on(cell, "web", "h2", "count = 2", task=gate(cell) + stays_ready)
    cell.covey("wait web")
    (cell.directory / "gate/open").unlink()
    cell.covey("node drain h2")
    problem = why(cell, "web/1", r"is replaced after index \d has settled")
    open_gate(cell)
    ends(cell, problem)


@cause("update_delay", TURN, STEP_FIX)
def update_delay(cell):
    cell.run(job("web", 'count = 2\nupdate = { delay = "4s", watch = "100ms" }'), wait=True)
    cell.covey("set web task.env.V=2")
    ends(cell, why(cell, "web", r"the update pauses for 4s"))


@cause("member", TURN, STEP_FIX)
def member(cell):
    def member_job(name):
        volumes = gate(cell).replace("[", f'[{{ name = "{name}", path = "/data", of_stack = true }}, ')
        return job(name, 'stack = "mq"', volumes + 'grace = "1m"', command=STOPS_AT_GATE)

    for name in ("mq-a", "mq-b"):
        cell.run(member_job(name), wait=True)
    cell.covey("set mq-a task.env.V=2")
    runs(cell, "mq-a", "stopping")
    cell.covey("set mq-b task.env.V=2")
    problem = why(cell, "mq-b", r"it waits until mq-a/0 is ready")
    open_gate(cell)
    ends(cell, problem)


@cause("may_finish", TURN, STEP_FIX)
def may_finish(cell):
    start(cell, job("work", BATCH, gate(cell), command=UNTIL_GATE))
    cell.covey("node drain h1 --deadline 1h")
    problem = why(cell, "work", r"until the deadline of the drain to finish")
    open_gate(cell)
    ends(cell, problem, "succeeded")


@cause("one_off_runs", "A drain waits for a one-off command, which cannot start again elsewhere.", "Wait, or give the drain a `--deadline`.")
def one_off_runs(cell):
    start(cell, job("work", BATCH + "one_off = true\nretries = 0", gate(cell), command=UNTIL_GATE))
    cell.covey("node drain h1")
    problem = why(cell, "work", r"it is a one-off command, and the drain has no deadline")
    open_gate(cell)
    ends(cell, problem, "succeeded")


@kind("operation", cause="The cell is stopping, removing or restoring something.", fix="Wait. If it is stuck, `covey why JOB` says why.")
def operation(cell):
    start(cell, job("web", 'stack = "shop"', gate(cell) + 'grace = "5m"', command=STOPS_AT_GATE))
    cell.covey("stop shop")
    problem = cell.expect(r"root is stopping")
    cell.follow(problem, "covey why")
    open_gate(cell)
    cell.expect_gone(problem)


# Drains.


def pass_deadline(cell, *hosts):
    for host in hosts:
        cell.lab("clock", host, 660)


@cause("drain_waits_for_place", "A drain waits, because another task of the job has no node.", "Give that task a node, or give the drain a deadline.")
def drain_waits_for_place(cell):
    cell.run(job("web", "count = 2", memory="3GiB"))
    cell.until(lambda: tasks(cell, "web")[0]["state"] == "running")
    cell.covey("node drain h1")
    problem = why(cell, "web", r"index 1 has no place")
    cell.follow(problem, "covey node drain")
    pass_deadline(cell, "h1")
    ends(cell, problem, "pending")


STUCK = "A task cannot leave a drained node, because it has a volume there or fits nowhere else."
STUCK_FIX = "Move the volume, give the drain a deadline at which the task stops, or end the drain."


def blocked_drain(cell, node, task=""):
    only_on(cell, "db", node, task=task)
    cell.covey(f"node drain {node}")
    return cell.expect(r"the drain waits for 1 task that cannot move")


@kind("drain_blocked", cause=STUCK, fix=STUCK_FIX, hosts=2)
def move_volume(cell):
    problem = blocked_drain(cell, "h2", VOLUME)
    cell.covey("exec db -- sh -c 'echo kept > /data/file'")
    cell.follow(problem, "covey volume move", {"NODE": "h1"})
    cell.expect_gone(problem)
    runs(cell, "db", on="h1")
    cell.covey("exec db -- grep kept /data/file")


@kind("drain_blocked", cause=STUCK, fix=STUCK_FIX)
def drain_deadline(cell):
    problem = blocked_drain(cell, "h1")
    cell.follow(problem, "covey node drain")
    pass_deadline(cell, "h1")
    cell.expect_gone(problem)
    runs(cell, "db", "pending")


@kind("drain_blocked", cause=STUCK, fix=STUCK_FIX)
def end_drain(cell):
    problem = blocked_drain(cell, "h1")
    cell.follow(problem, "covey node undrain")
    cell.expect_gone(problem)
    runs(cell, "db")


# The whole cell.

FROZEN = "A task or an update waits because the cell is frozen."
FROZEN_FIX = "Thaw the cell, or restart or resume only that job."


def frozen_task(cell):
    node = follower(cell)
    only_on(cell, "web", node)
    cell.covey("wait web")
    cell.covey("cell freeze")
    cell.lab("crash", node)


@kind("freeze", cause=FROZEN, fix=FROZEN_FIX, hosts=3)
def thaw(cell):
    frozen_task(cell)
    problem = cell.expect(r"waiting for its end: 1 task")
    cell.follow(problem, "covey why")
    cell.follow(problem, "covey cell thaw")
    cell.expect_gone(problem)
    runs(cell, "web")


@cause("frozen", FROZEN, FROZEN_FIX, hosts=3)
def place_despite_freeze(cell):
    frozen_task(cell)
    fixes(cell, "web", r"it gets no node while the cell is frozen", "covey restart")


@cause("frozen", FROZEN, FROZEN_FIX, hosts=3)
def thaw_for_task(cell):
    frozen_task(cell)
    fixes(cell, "web", r"it gets no node while the cell is frozen", "covey cell thaw")


@cause("frozen", FROZEN, FROZEN_FIX)
def resume_despite_freeze(cell):
    cell.run(job("web", 'count = 2\nupdate = { watch = "2s" }'), wait=True)
    cell.covey("set web task.env.V=2")
    cell.covey("cell freeze")
    fixes(cell, "web", r"its update waits while the cell is frozen", "covey job resume")
    cell.covey("wait web")


BRAKE = "Many nodes were lost at once, so their tasks are replaced slowly."
BRAKE_FIX = "Wait. If the nodes are really down, raise `brake-rate`."


def lose_nodes(cell):
    cell.covey("cell set brake-nodes=2 brake-rate=1")
    lost = [node["name"] for node in cell.json("node ls")["items"] if not node["placer"] and node["name"] != cell.via][:2]
    for node in lost:
        cell.covey(f"node label {node} side=far")
    start(cell, job("web", 'count = 12\nspread = []\nprefer = ["side=far"]'))
    for node in lost:
        cell.lab("crash", node)


@kind("brake", cause=BRAKE, fix=BRAKE_FIX, hosts=5)
def release_brake(cell):
    lose_nodes(cell)
    problem = cell.expect(r"the brake is on: 2 nodes were lost at once")
    cell.follow(problem, "covey cell set")
    cell.expect_gone(problem, timeout=4)
    runs(cell, "web")


@cause("brake", BRAKE, BRAKE_FIX, hosts=5)
def wait_for_brake(cell):
    lose_nodes(cell)
    ends(cell, why(cell, "web", r"tasks start at 1 a second"))


PROMISED = "The quotas of production add up to more than the nodes have."


def overpromise(cell):
    cell.covey("user add ann")
    cell.covey("user quota set ann production memory=6GiB --force")
    problem = cell.expect(r"the quotas of production promise 6GiB")
    problem.says(r"lower them, or add nodes")
    if "ann" not in cell.follow(problem, "covey user quota ls"):
        raise Failure("the list of quotas lacks ann")
    return problem


@kind("promised", cause=PROMISED, fix="Lower them, or add nodes.")
def lower_quota(cell):
    problem = overpromise(cell)
    cell.covey("user quota set ann production memory=2GiB")
    cell.expect_gone(problem)


@kind("promised", cause=PROMISED, fix="Lower them, or add nodes.")
def add_node(cell):
    problem = overpromise(cell)
    cell.lab("add h2")
    cell.expect_gone(problem)
