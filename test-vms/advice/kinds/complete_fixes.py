"""Fixes that must remove the whole problem, and do no more than that."""

from catalogue import kind
from cell import Failure
from kinds.jobs import BATCH, MAKE_ROOM, NO_ROOM, fixes, gate, job, mirrored, open_gate, runs


@kind("pending/reserved_for_mirrors", cause=NO_ROOM, fix=MAKE_ROOM, hosts=2)
def smaller_than_reserved_room(cell):
    mirrored(cell)
    cell.run(job("web", memory="2GiB"))
    fixes(cell, "web", r"reserved for mirrored volumes and their failover", "covey set web task.memory=")
    runs(cell, "db")


def runs_failed_tasks_again(cell, pattern, command):
    cell.run(job("work", BATCH + "count = 2\nretries = 0", gate(cell), command='["test", "-e", "/gate/open"]'))
    runs(cell, "work", "failed")
    problem = cell.expect(pattern, command)
    open_gate(cell)
    cell.follow(problem, "covey restart")
    runs(cell, "work", "succeeded")
    cell.expect_gone(problem)


RETRIES = "A task of a batch job has used up its retries."
RESTART = "Read its log, remove the cause, and run the printed `covey restart`."


@kind("failed/exit", cause=RETRIES, fix=RESTART)
def failed_tasks_in_list(cell):
    runs_failed_tasks_again(cell, r"all 2 tasks have failed", "why")


@kind("failed/exit", cause=RETRIES, fix=RESTART)
def failed_tasks_of_job(cell):
    runs_failed_tasks_again(cell, r"cause: exited with code 1", "why work")


@kind("failing/broken_mkfs", cause="A node cannot create a volume with a `size`, because `mkfs.ext4` is missing or damaged.", fix="Install e2fsprogs again.")
def broken_mkfs(cell):
    program = "$(PATH=$PATH:/sbin:/usr/sbin; realpath $(which mkfs.ext4))"
    cell.sh(f"mount --bind /bin/false {program}")
    cell.run(job("db", task='volumes = [{ name = "data", path = "/data", size = "64MiB" }]'), check=False)
    problem = cell.expect(r"mkfs\.ext4", "why db")
    problem.says("reinstall the package e2fsprogs")
    cell.sh(f"umount {program}")
    runs(cell, "db")
    cell.expect_gone(problem)


@kind("unhealthy/failed_check", cause="A check has begun to fail.", fix="Read its output with the printed command, and remove the cause.")
def output_of_one_check(cell):
    check = 'ready = { command = ["cat", "/gate/open"], failures = 1, start = "1s", interval = "200ms" }'
    cell.run(job("web", task=gate(cell) + check), check=False)
    problem = cell.expect(r"its task is unhealthy")
    problem.says(r"1 ready check failed.* last output: .*No such file")
    if "has the output" in " ".join(problem.text.split()):
        raise Failure(f"`covey why` refers to itself:\n{problem.text}")
    open_gate(cell)
    cell.expect_gone(problem)


@kind("firewall/nftables", cause="A chain of nftables drops the packets of tasks and of other nodes.", fix="Run the `nft` commands that `covey cell doctor` prints on that node.", hosts=2)
def firewall_between_nodes(cell):
    cell.sh("nft 'add table inet own; add chain inet own input { type filter hook input priority 0; policy drop; }; add rule inet own input iif lo accept'")
    problem = cell.expect(r"the firewall nftables on h1", "doctor")
    problem.says("udp dport 7411")
    cell.follow(problem, "nft")
    cell.expect_gone(problem)
    cell.run(job("web", 'require = ["node=h2"]'))
    runs(cell, "web", on="h2")
