"""What a node needs from its host, and cannot restore by itself."""

from catalogue import kind
from cell import IDLE

JOB = f'name = "app"\ntask.image = "app:1"\ntask.memory = "32MiB"\ntask.command = {IDLE}\n'


@kind(
    "task_network/deleted_link",
    cause="Another program has deleted the network interface of a task.",
    fix="Restart the task.",
)
def deleted_link(cell):
    cell.run(JOB, wait=True)
    cell.sh("ip link del $(ls /proc/sys/net/ipv4/conf | grep '^cv.*x')")
    cell.expect(r"has deleted the network interface of root/app/0", "why app")
    problem = cell.expect(r"^broken: app.*has deleted the network interface")
    cell.follow(problem, "covey restart")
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


@kind(
    "task_network/no_tun_device",
    cause="A node has no `/dev/net/tun`, so its tasks cannot reach those on other nodes.",
    fix="Run `modprobe tun`, or give the node's container that device.",
    hosts=2,
)
def no_tun_device(cell):
    cell.sh("mount -t tmpfs empty /dev/net", "h2")
    # The process that has the device open already would go on working.
    cell.sh(f"kill $(pgrep -f '^covey mesh-process {cell.lab_directory}/h2/')", "h2")
    problem = cell.expect(r"h2 has a mesh process that fails", "doctor")
    problem.says(r"give it the device /dev/net/tun")
    cell.sh("umount /dev/net", "h2")
    cell.expect_gone(problem)


@kind(
    "task_network/overlap",
    cause="A route of a node overlaps the addresses of the cell's tasks.",
    fix="Move the cell to other addresses with the printed command, and restart the tasks that still have old ones.",
)
def overlapping_route(cell):
    cell.run(JOB, wait=True)
    first, second, *_ = cell.json("task ls app")["items"][0]["address"].split(".")
    cell.sh(f"ip route add {first}.{second}.0.0/16 dev eth0")
    problem = cell.expect(r"overlaps the addresses of the tasks on h1", "doctor")
    cell.follow(problem, "covey cell set range=")
    cell.expect_gone(problem)
    problem = cell.expect(r"tasks on h1 still have addresses", "doctor")
    cell.follow(problem, "covey restart", {"JOB": "app"})
    cell.expect_gone(problem)
