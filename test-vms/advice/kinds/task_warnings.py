"""The warnings of the part of an agent that runs tasks: agent/node."""

from catalogue import cannot_plant, kind
from cell import end
from kinds.node_steps import *


def warns(cell, pattern, **options):
    return cell.expect(rf"h1 warns: .*{pattern}", "doctor", **options)


def tenant_job(cell, top="", task=""):
    cell.covey("user add eve")
    cell.covey("user quota set eve node-disk=64MiB")
    cell.write("web.toml", job("web", top=f'band = "free"\n{top}', task=task))
    cell.covey("run web.toml --owner eve --wait")


def refuse(cell, calls, error):
    """Makes these system calls fail in the agent's threads that watch the host, until `end` of the result."""
    script = "import socket, struct; s = socket.socket(socket.AF_UNIX); s.connect('/run/covey/agent.sock'); print(struct.unpack('i', s.getsockopt(1, socket.SO_PEERCRED, 4))[0])"
    pid = int(cell.sh(f'python3 -c "{script}"'))
    # The threads that answer commands must go on. They wait in `epoll` or on a futex.
    threads = [path.split("/")[4] for path in cell.sh(f"grep -LE 'futex|ep_poll|epoll|^0$' /proc/{pid}/task/*/wchan", check=False).split()]
    threads = [thread for thread in threads if int(thread) != pid]
    tracer = cell.spawn(f"exec strace -o /dev/null -p {','.join(threads)} -e trace={calls} -e inject={calls}:error={error}")
    cell.until(lambda: not re.search(r"TracerPid:\s0", cell.sh(f"grep TracerPid /proc/{threads[-1]}/status")), "strace to attach")
    return tracer


@kind("warning/published_port", cause="A program of the node uses a published port.", fix="Stop it, or publish another port.", warnings=["the published port", "node/src/discovery/rules.rs: text"])
def program_on_published_port_is_stopped(cell):
    program = cell.spawn("exec busybox httpd -f -p 8000")
    cell.until(lambda: cell.sh("ss -Hltn sport 8000"), "the program to listen")
    cell.run(job("web", top='publish = ["8000:80"]'))
    problem = warns(cell, r"the published port 8000.* cannot be opened")
    problem.says(r"stop the program")
    end(program)
    cell.expect_gone(problem)


@kind("warning/published_port", cause="A program of the node uses a published port.", fix="Stop it, or publish another port.", config="reserved_ports = [8000]")
def another_port_is_published(cell):
    cell.run(job("web", top='publish = ["8000:80"]'))
    problem = warns(cell, r"the published port 8000.* cannot be opened")
    problem.says(r"publish another port")
    cell.run(job("web", top='publish = ["8001:80"]'))
    cell.expect_gone(problem)


@kind("warning/program_ports", cause="The list of the ports of the node's programs was damaged.", fix="Start these programs, and restart the agent.", warnings=["cannot read {FILE}, so tenants"])
def list_of_ports_is_written_again(cell):
    tenant_job(cell, 'publish = ["80"]')
    path = cell.until(lambda: cell.sh(f"find {data(cell, 'h1')} -name program-ports.json").strip(), "the list")
    restart(cell, "h1", f"echo poison > {path}")
    problem = warns(cell, r"cannot read program-ports.json")
    problem.says(r"a restart of the agent checks again")
    cell.until(lambda: "poison" not in cell.sh(f"cat {path}"), "a new list")
    restart(cell)
    cell.expect_gone(problem)
    problem.says(r"start those programs")


FILES = {"cause": "The agent cannot write or delete a file.", "fix": "Remove the cause that the hint names, such as a full disk or a denied access."}


@kind("warning/files", **FILES, warnings=["DNS on this node does not learn", "cannot remember the ports", "cannot save this node's usage estimates", "the usage history of jobs cannot"])
def zone_becomes_writable(cell):
    cover_zone(cell, "chattr +i {0}", "chattr -i {0}", r"remove what denies")


def cover_zone(cell, plant, undo, words):
    cell.run(job("web"), wait=True)
    zone = data(cell, "h1") / "names"
    cell.sh(plant.format(zone))
    cell.run(job("other"))
    problem = warns(cell, r"DNS on this node does not learn")
    cell.sh(undo.format(zone))
    cell.expect_gone(problem)
    problem.says(words)


@kind("warning/files", **FILES)
def zone_gets_space(cell):
    cover_zone(cell, "mount -t tmpfs -o size=64k none {0} && fallocate -l 64k {0}/other", "rm {0}/other", r"free some space")


@kind("warning/files", **FILES)
def zone_is_mounted_writable(cell):
    cover_zone(cell, "mount --bind -o ro {0} {0}", "mount -o remount,bind,rw {0}", r"mount that file system writable")


@kind("warning/files", **FILES, warnings=["cannot maintain the disk space"])
def old_layer_becomes_deletable(cell):
    tenant_job(cell)
    layers = data(cell, "h1") / "volumes/eve/.layers"
    # What an ended run has left. The agent must not see it before it is locked.
    restart(cell, "h1", f"mkdir {layers}/1.2.0-1.1.0-0; chattr +i {layers}")
    problem = warns(cell, r"cannot maintain the disk space of eve: in .*/volumes/eve")
    cell.sh(f"chattr -i {layers}")
    cell.expect_gone(problem)
    problem.says(r"remove what denies")


@kind("warning/task_socket", cause="A restarted agent cannot open a task's socket again.", fix="Run the printed `covey restart`.", warnings=["cannot open the socket of"])
def task_gets_a_new_socket(cell):
    cell.run(job("web", top="identity = true"), wait=True)
    restart(cell, "h1", f"mkdir $(dirname $(find /run {data(cell, 'h1')} -name principal))/s")
    problem = warns(cell, r"cannot open the socket of")
    cell.follow(problem, "covey restart")
    cell.expect_gone(problem)


@kind("warning/docker_chain", cause="`iptables` refuses covey's rules in Docker's chain.", fix="Run the printed `iptables` command, and remove the cause of its error.", warnings=["Docker's firewall may drop"])
def iptables_works_again(cell):
    # Stands in for iptables with Docker's chain, which the lab's machine need not have.
    cell.write("bin/iptables", f'#!/bin/sh\ncd {cell.directory}\n[ $2 = -S ] && exec cat rules\n[ -e locked ] && echo "Permission denied" >&2 && exit 4\necho "$@" >> rules\n').chmod(0o755)
    cell.sh("touch rules locked; mount -t overlay none -o lowerdir=$PWD/bin:/usr/sbin /usr/sbin")
    cell.run(job("web"), wait=True)
    problem = warns(cell, r"Docker's firewall may drop")
    problem.says(r"`iptables -I DOCKER-USER .*Permission denied")
    cell.sh("rm locked")
    cell.follow(problem, "iptables -I")
    cell.expect_gone(problem)


KERNEL_NETWORK = [
    "the network of tasks is damaged",
    "a flush of nftables would lift",
    "job names do not work",
    "connections to tasks that have left",
    "idle services cannot scale to zero",
    "the connections and DNS queries of tenants",
    "only the rate of tenants'",
    "the incoming connections of tenants",
    "the proxy's connections are not limited",
    "cannot close idle connections",
    "cannot close connections to free",
]


@kind("warning/network_denied", cause="A security policy denies the agent a change of the network.", fix="Allow it.", warnings=KERNEL_NETWORK)
def network_calls_are_allowed(cell):
    cell.run(job("web"), wait=True)
    policy = refuse(cell, "socket,sendto", "EACCES")
    cell.sh("nft flush ruleset")
    problem = warns(cell, r"(the network of tasks is damaged|a flush of nftables)")
    end(policy)
    cell.expect_gone(warns_of_anything(problem))
    problem.says(r"remove what denies")


def warns_of_anything(problem):
    problem.pattern = r"h1 warns: .*os error"
    return problem


@kind("warning/network_module", cause="A kernel module for the network of tasks is not loaded.", fix="Run the printed `modprobe`.")
def network_module_is_loaded(cell):
    # The hosts share one kernel, so the module's absence is injected. The end of that stands in for `modprobe`.
    cell.run(job("web"), wait=True)
    absence = refuse(cell, "socket,sendto", "EPROTONOSUPPORT")
    cell.sh("nft flush ruleset")
    problem = warns(cell, r"the network of tasks is damaged")
    end(absence)
    cell.expect_gone(warns_of_anything(problem))
    require(r"nf_tables", problem.offered("modprobe -a"))


def memory_cgroup(cell):
    found = cell.sh(f"find /sys/fs/cgroup -type d -path '*/{cell.name}/h1/*' -name 'covey-*' -prune | grep -v /unified/ | grep -E '/memory/|cgroup/covey-lab'")
    return found.split()[0]


CGROUPS = {"cause": "The agent cannot read or change the memory cgroups.", "fix": "Mount the cgroups writable, with the memory controller."}


@kind("warning/memory_cgroups", **CGROUPS, warnings=["the node's memory use cannot be read", "the common memory limit", "production's memory cannot", "batch and free tasks have no common", "memory eviction is off: this machine", "node/src/eviction/memory.rs: text", "node/src/observe/measure.rs: trouble"])
def memory_cgroups_are_uncovered(cell):
    cell.run(job("web"), wait=True)
    tree = memory_cgroup(cell)
    cell.sh(f"mount -t tmpfs -o ro none {tree}")
    restart(cell)
    problem = warns(cell, r"(memory use cannot be read|no common memory limit|memory eviction is off)")
    problem.says(r"a restart of the agent checks again")
    restart(cell, "h1", f"umount {tree}")
    cell.expect_gone(problem)
    problem.says(r"mount the cgroups writable")


@kind("warning/signal", cause="A job's `signal` cannot be read.", fix="Correct it.", warnings=["node/src/eviction/signals.rs: warning"])
def signal_is_corrected(cell):
    def deploy(metric):
        serve = "echo queue 1 > /m; exec httpd -f -p 8080 -h /"
        task = f'command = ["sh", "-c", "{serve}"]\nports = ["http=8080"]\nmetrics = {{ http = "/m", port = "http" }}\nsignal = {{ metric = "{metric}", above = 9 }}'
        cell.run(f'name = "web"\nband = "production"\n[task]\nimage = "app:1"\ngrace = "1s"\n{task}\n', wait=True)

    deploy("typo")
    problem = warns(cell, r"the signal of root/web/0 cannot be read")
    deploy("queue")
    cell.expect_gone(problem)
    problem.says(r"check the job's `signal`")


cannot_plant(
    "warning/thread",
    cause="The agent cannot start its thread for memory eviction.",
    fix="Raise its limit of processes, and restart it.",
    reason="A limit that refuses this thread also refuses others, without which the agent does not start.",
    warnings=["memory eviction is off: its thread"],
)
