"""The warnings of agents. Most are found at the start, so the agent restarts after each change."""

from catalogue import cannot_plant, kind
from kinds.node_steps import *


def warns(cell, pattern, host="h1"):
    problem = cell.expect(rf"{host} warns: .*{pattern}", "doctor")
    problem.says(r"a restart of the agent checks again")
    return problem


def ends(cell, problem, script=None, host="h1"):
    restart(cell, host, script)
    cell.expect_gone(problem)


def plant_and_undo(cell, plant, pattern, undo):
    restart(cell, "h1", plant)
    ends(cell, warns(cell, pattern), undo)


def configure(cell, text):
    """The command that replaces the configuration of the lab's agents."""
    return f"echo '{text}' > agent.toml"


@kind("warning/capacity", cause="The configured capacity is more than the machine has.", fix="Lower it, and restart the agent.", config="capacity = { cpu = 999 }", warnings=["src/daemon.rs: warning"])
def capacity_is_lowered(cell):
    ends(cell, warns(cell, r"says cpu=999.*but this machine has only"), configure(cell, "capacity = { cpu = 1 }"))


@kind("warning/device", cause="A configured device is missing.", fix="Attach it.", config='device = { fpga = ["/dev/shm/fpga0"] }')
def device_is_attached(cell):
    ends(cell, warns(cell, r"the fpga /dev/shm/fpga0 is missing"), "mount -t tmpfs none /dev/shm && mknod /dev/shm/fpga0 c 1 7")


@kind("warning/cdi", cause="A CDI file cannot be read.", fix="Correct or delete it.")
def cdi_file_is_deleted(cell):
    plant_and_undo(cell, "mkdir /run/cdi; echo '{' > /run/cdi/bad.json", r"cannot read the devices in /var/run/cdi/bad.json", "rm /run/cdi/bad.json")


@kind("warning/pressure", cause="The kernel does not report pressure.", fix="Boot a kernel with PSI.")
def kernel_gets_psi(cell):
    plant_and_undo(cell, "mount -t tmpfs none /proc/pressure", r"does not report pressure.*psi=1", "umount /proc/pressure")


def lower_sysctl(cell, name):
    """The real setting is shared with the whole machine, so a file on the host covers it."""
    path = f"/proc/sys/{name.replace('.', '/')}"
    plant_and_undo(cell, f"echo 10 > value; mount --bind value {path}", re.escape(name), f"echo 4194304 > {path}")


@kind("warning/processes", cause="`kernel.pid_max` is too low.", fix="Raise it.")
def pid_max_is_raised(cell):
    lower_sysctl(cell, "kernel.pid_max")


@kind("warning/inotify", cause="`fs.inotify.max_user_instances` is too low.", fix="Raise it.")
def inotify_limit_is_raised(cell):
    lower_sysctl(cell, "fs.inotify.max_user_instances")


@kind("warning/cgroups", cause="A cgroup controller cannot be used, so limits are not enforced.", fix="Mount the cgroups writable.")
def cgroups_become_writable(cell):
    # Only the subtree of this node is covered, since the lab needs the rest to start the agent.
    tree = cell.sh(f"find /sys/fs/cgroup -type d -path '*/{cell.name}/h1/*' -name 'covey-*' -prune | grep -v /unified/ | grep -E '/pids/|cgroup/covey-lab' | head -1").strip()
    cell.sh(f"mount -t tmpfs -o ro none {tree}")
    restart(cell)
    ends(cell, warns(cell, r"not enforced.*cgroups mounted writable"), f"umount {tree}")


@kind("warning/quarantine", cause="A file of the agent was damaged, and is quarantined.", fix="Do what the warning says about the file's loss. Then delete the file, and restart the agent.")
def quarantined_file_is_deleted(cell):
    restart(cell, "h1", f"yes poison | head -c 6000 > {data(cell, 'h1')}/agent.redb")
    problem = warns(cell, r"agent.redb could not be read")
    ends(cell, problem, f"rm {problem.says(r'quarantined as ([^ ]+):')[1]}")
    problem.says(r"delete it")


@kind("warning/restored", cause="The data directory was restored from a backup.", fix="Nothing: its tasks start once the placer confirms them.")
def directory_is_restored(cell):
    cell.run(job("web"), wait=True)
    database = data(cell, "h1") / "agent.redb"
    restart(cell, "h1", f"cp {database} old.redb")
    restart(cell, "h1", f"cp old.redb {database}")
    problem = warns(cell, r"the data directory was restored from a backup")
    cell.run(job("web"), wait=True)
    ends(cell, problem)


@kind("warning/full_at_start", cause="The agent has started on a full disk.", fix="Free some space.")
def full_disk_is_freed(cell):
    other = data(cell, "h1") / "other"
    fill = f"for step in 67108864 1048576 4096; do while fallocate -o $(stat -c %s {other}) -l $step {other}; do :; done; done 2>/dev/null"
    plant_and_undo(cell, f"touch {other}; {fill}", r"is full: free some space there", f"rm {other}")


@kind("warning/history", cause="A history file was damaged.", fix="Nothing: it is deleted, and other nodes have copies.", warnings=["node/src/observe/recording.rs: text"])
def history_is_damaged(cell):
    history = data(cell, "h1") / "history"
    cell.until(lambda: cell.sh(f"find {history} -name '*.db' -printf found", check=False).startswith("found"), "the first history file")
    damage = f"for file in $(find {history} -type f); do yes poison | head -c 6000 > $file; done"
    plant_and_undo(cell, damage, r"a history file in .* was damaged", None)


@kind("warning/address_file", cause="The agent cannot write one of its files.", fix="Remove what is in the way.")
def file_becomes_writable(cell):
    path = data(cell, "h1") / "address.json"
    plant_and_undo(cell, f"rm {path}; mkdir {path}", r"address.json.*a copy of this data directory may not be recognised", f"rmdir {path}")


@kind("warning/volume_size", cause="A volume did not get its size.", fix="Remove the cause that the event names, and restart the task.")
def volume_gets_its_size(cell):
    cell.covey("user add eve")
    cell.covey("user quota set eve node-disk=64MiB")

    def deploy(size):
        cell.write("db.toml", job("db", top='band = "free"', task=f'volumes = [{{ name = "v", path = "/v"{size} }}]'))
        cell.covey("run db.toml --owner eve --wait")

    deploy("")
    cell.covey("exec eve/db -- dd if=/dev/zero of=/v/x bs=1M count=25 conv=fsync")
    cell.covey("stop eve/db --wait")
    deploy(', size = "40MiB"')
    problem = cell.expect(r"some volumes did not get their size", "doctor")
    require(r"pool", cell.follow(problem, "covey report events"))
    cell.covey("user quota set eve node-disk=256MiB")
    cell.covey("stop eve/db --wait")
    deploy(', size = "40MiB"')
    cell.expect_gone(problem)


cannot_plant(
    "warning/kernel",
    cause="The kernel lacks idmapped mounts or a device controller, or cannot grow a mounted file system.",
    fix="Use a kernel with the feature that the warning names.",
    reason="The hosts of a lab share one kernel, and that of its virtual machines has these features.",
)
