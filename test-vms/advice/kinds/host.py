"""What a node needs from its host, and cannot restore by itself."""

from catalogue import kind
from cell import IDLE

JOB = f'name = "app"\ntask.image = "app:1"\ntask.memory = "32MiB"\ntask.command = {IDLE}\n'


@kind(
    "warning/deleted_link",
    cause="Another program has deleted the network interface of a task.",
    fix="Find the task by its address, and restart it.",
)
def deleted_link(cell):
    cell.run(JOB, wait=True)
    cell.sh("ip link del $(ls /proc/sys/net/ipv4/conf | grep '^cv.*x')")
    # The node reports this after two of its regular checks.
    problem = cell.expect(r"has deleted the network interface of a task", "doctor", timeout=120)
    address = problem.says(r"the task at ([\d.]+)")[1]
    assert address in cell.follow(problem, "covey task ls")
    cell.follow(problem, "covey restart", {"TASK": "app/0"})
    cell.expect_gone(problem)


@kind(
    "idle_connections",
    cause="The node forgets idle connections too early, and its agent may not change the setting.",
    fix="Run the printed `sysctl` where `/proc/sys` is writable.",
)
def read_only_timeout(cell):
    setting = "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait"
    cell.run(JOB, wait=True)
    cell.sh(f"echo 60 > {setting} && mount --bind -o ro {setting} {setting}")
    problem = cell.expect(r"h1 stops tracking idle connections too early", "doctor")
    # The operator's shell has a writable /proc/sys, while the agent's stays read-only.
    cell.sh(f"unshare --mount sh -c 'umount {setting} && {problem.offered('sysctl')}'")
    cell.expect_gone(problem)
