"""Volumes, mirrors, backups, and the limits of tenants."""

import itertools
import re
import time

from catalogue import kind
from cell import IDLE
from kinds.node_steps import wait_alive
from kinds.tasks import in_sentence, job, shell, shows

PLAIN = '{ name = "data", path = "/data" }'
MIRRORED = '{ name = "data", path = "/data", copies = 2, size = "64MiB" }'
# The volumes stay away from h1, which runs the commands.
AWAY = 'prefer = ["node=h2"]\nrequire = ["node!=h1"]'


def db(volume=PLAIN, top=""):
    return job(f"command = {IDLE}\nvolumes = [{volume}]", top, "db")


def add_note(cell, note):
    cell.covey(f"exec db -- sh -c 'echo {note} >> /data/notes; sync /data/notes /data'")


def has_notes(cell, notes):
    cell.until(lambda: cell.covey("exec db -- sh -c 'cat /data/notes 2>/dev/null; echo end'", check=False).split() == [*notes.split(), "end"], f"the notes `{notes}`")


def data_of(cell, host):
    return f"{cell.lab_directory}/{host}/data"


def store_arguments(cell):
    (cell.directory / "store").mkdir(exist_ok=True)
    return {"URL": cell.directory / "store", "FILE": cell.write("password", "correct horse")}


def set_store(cell):
    cell.covey("volume store {URL} --password-file {FILE}".format(**store_arguments(cell)))


def start_plain(cell):
    """The first note is in a backup, and the second one is not."""
    set_store(cell)
    cell.run(db(top='prefer = ["node=h2"]'), wait=True)
    add_note(cell, "first")
    cell.covey("volume backup db/0")
    add_note(cell, "second")


def back_up(cell):
    set_store(cell)
    cell.covey("volume backup db/0")


def wait_mirror(cell, state):
    def seen():
        mirrors = [item["mirror"] for item in (cell.json("volume ls") or {}).get("items", []) if item["job"] == "db"]
        return next((mirror for mirror in mirrors if mirror and mirror["state"] == state), None)

    return cell.until(seen, f"the mirror to be {state}")


def start_mirrored(cell, top=AWAY, backup=False):
    """Returns the nodes of the primary and of the secondary."""
    cell.run(db(MIRRORED, top), wait=True)
    add_note(cell, "first")
    mirror = wait_mirror(cell, "in_sync")
    if backup:
        back_up(cell)
    return mirror["primary"], mirror["secondary"]


GONE = "The node with the task's data is gone."
RESTORE = "`covey volume restore` uses the last backup, and loses what was written since."
START_EMPTY = "`covey volume start-empty` starts the task without its data."
PROMOTE = "`covey volume promote --accept-loss` uses the other copy, and loses the writes that it lacks."


def lose_node(cell):
    start_plain(cell)
    cell.lab("crash h2")
    return cell.expect(r"waits for data: its volume data is on h2, which is gone")


@kind("volume_unavailable/node_gone", cause=GONE, fix="Start the node again.", hosts=2)
def node_returns(cell):
    problem = lose_node(cell)
    problem.says("wait for h2, or start it again")
    shows(cell, problem, "covey report events", "gone")
    cell.lab("boot h2")
    has_notes(cell, "first second")
    cell.expect_gone(problem)


@kind("volume_unavailable/node_gone", cause=GONE, fix=RESTORE, hosts=2)
def restore_elsewhere(cell):
    problem = lose_node(cell)
    problem.says("without what was written since")
    cell.follow(problem, "covey volume restore")
    has_notes(cell, "first")
    cell.expect_gone(problem)


@kind("volume_unavailable/node_gone", cause=GONE, fix=START_EMPTY, hosts=2)
def start_empty(cell):
    problem = lose_node(cell)
    problem.says("without its data")
    cell.follow(problem, "covey volume start-empty")
    has_notes(cell, "")
    cell.expect_gone(problem)


def remove_node(cell):
    lose_node(cell)
    cell.covey("node rm h2 --force")
    return cell.expect(r"waits for data: its volume data is on h2, which was removed")


@kind("volume_unavailable/node_removed", cause="The node with the task's data was removed.", fix=RESTORE, hosts=2)
def node_removed(cell):
    problem = remove_node(cell)
    cell.follow(problem, "covey volume restore")
    has_notes(cell, "first")
    cell.expect_gone(problem)


def lose_directory(cell, backup=False):
    cell.run(db(), wait=True)
    add_note(cell, "first")
    if backup:
        back_up(cell)
    cell.covey("stop db/0 --wait")
    cell.lab("kill h1")
    volumes = f"{data_of(cell, 'h1')}/volumes"
    cell.sh(f"mv {volumes} {volumes}-disk; mkdir {volumes}")
    cell.lab("start h1")
    cell.until(lambda: "covey:" not in cell.covey("restart db/0", check=False), "the agent")
    return volumes, cell.expect(r"its volume data is missing on h1")


@kind("volume_unavailable/missing", cause="The volume's directory is missing on its node.", fix="Mount the disk that has the volumes.")
def volume_missing(cell):
    volumes, problem = lose_directory(cell)
    problem.says("check that the disk with the volumes of h1 is mounted")
    shows(cell, problem, "covey volume ls", "db/0")
    cell.sh(f"mount --bind {volumes}-disk {volumes}")
    has_notes(cell, "first")
    cell.expect_gone(problem)


FAILED_DISK = "The disk with the task's data has failed."


def fail_disk(cell):
    start_plain(cell)
    cell.lab("fail-disk h2")
    return cell.expect(r"is on h2, whose disk has failed", "why db")


@kind("volume_unavailable/disk_failed", cause=FAILED_DISK, fix="Save files with `covey task cp`. Then repair the file system, and reboot the node.", hosts=2)
def repair_disk(cell):
    problem = fail_disk(cell)
    cell.follow(problem, "covey task cp", {"PATH": "/data/notes"})
    assert (cell.directory / "notes").read_text() == "first\nsecond\n"
    problem.says("repair the file system of h2 and reboot it")
    cell.lab("crash h2")
    cell.lab("boot h2")
    has_notes(cell, "first second")
    cell.expect_gone(problem)


@kind("volume_unavailable/disk_failed", cause=FAILED_DISK, fix=RESTORE, hosts=2)
def restore_from_failed_disk(cell):
    problem = fail_disk(cell)
    cell.follow(problem, "covey stop")
    has_notes(cell, "first")
    cell.expect_gone(problem)


def restore_only_cell(cell):
    set_store(cell)
    cell.run(db(), wait=True)
    add_note(cell, "first")
    cell.covey("volume backup db/0")
    cell.covey("cell snapshot save saved")
    cell.lab("down")
    cell.lab("up", "--hosts", 1, "--binary", cell.binary)
    cell.load_image("app:1")
    set_store(cell)
    cell.covey("cell snapshot restore saved --yes")
    return cell.expect(r"its volume data has not been restored")


@kind("volume_unavailable/not_restored", cause="The cell was restored from a snapshot, but the volume was not.", fix=RESTORE)
def not_restored(cell):
    problem = restore_only_cell(cell)
    cell.follow(problem, "covey volume restore")
    has_notes(cell, "first")
    cell.expect_gone(problem)


def follow_promotion(cell, problem, notes, fill=None):
    """The printed command only shows what would be lost."""
    problem.says("with --accept-loss, use")
    assert "--accept-loss" in cell.follow(problem, "covey volume promote", fill, check=False)
    command = problem.offered("covey volume promote")
    cell.sh(f"{command.replace('NODE', (fill or {}).get('NODE', ''))} --accept-loss")
    has_notes(cell, notes)
    cell.expect_gone(problem)


OUT_OF_SYNC = "The primary copy is unavailable, and the other copy is out of sync."


def lose_only_current_copy(cell, backup=False):
    primary, secondary = start_mirrored(cell, backup=backup)
    cell.lab("crash", secondary)
    add_note(cell, "second")
    cell.lab("crash", primary)
    cell.lab("boot", secondary)
    return primary, cell.expect(r"waits for data.*the other copy is out of sync")


@kind("volume_unavailable/out_of_sync", cause=OUT_OF_SYNC, fix="Bring back the primary's node.", hosts=3)
def primary_returns(cell):
    primary, problem = lose_only_current_copy(cell)
    problem.says(f"bring back {primary} or its disk")
    shows(cell, problem, "covey volume ls", "degraded")
    cell.lab("boot", primary)
    has_notes(cell, "first second")
    cell.expect_gone(problem)


@kind("volume_unavailable/out_of_sync", cause=OUT_OF_SYNC, fix=PROMOTE, hosts=3)
def promote_old_copy(cell):
    follow_promotion(cell, lose_only_current_copy(cell)[1], "first")


def lose_unmirrored_part(cell, backup=False):
    primary, _ = start_mirrored(cell, backup=backup)
    cell.run(job(f'command = {IDLE}\nsidecar_of = "db"\nshare = ["network"]\nvolumes = [{PLAIN}]', name="side"), wait=True)
    cell.lab("crash", primary)
    return primary, cell.expect(r"waits for data.*also depends on unmirrored data")


@kind("volume_unavailable/partly_mirrored", cause="A mirrored task cannot fail over, because it also has unmirrored data.", fix="Bring back the node. " + PROMOTE, hosts=3)
def partly_mirrored(cell):
    follow_promotion(cell, lose_unmirrored_part(cell)[1], "first")


def lose_only_copy(cell, backup=False):
    cell.run(db(MIRRORED), wait=True)
    add_note(cell, "first")
    if backup:
        back_up(cell)
    cell.lab("kill h1")
    image = cell.sh(f"echo {data_of(cell, 'h1')}/mirrors/*/image").strip()
    cell.sh(f"mv {image} {data_of(cell, 'h1')}/away")
    cell.lab("crash h1")
    cell.lab("boot h1")
    return image, cell.expect(r"has failed on h1, and no other copy can take over")


@kind("volume_unavailable/copy_failed", cause="The only copy of a mirrored volume is unusable.", fix="Bring back its disk.")
def copy_failed(cell):
    image, problem = lose_only_copy(cell)
    problem.says("bring back h1 or its disk")
    cell.sh(f"mv {data_of(cell, 'h1')}/away {image}")
    has_notes(cell, "first")
    cell.expect_gone(problem)


def wait_recorded(cell, primary):
    reached = f"head -c 512 {data_of(cell, primary)}/mirrors/*/image | tail -c 480"

    def is_recorded():
        position = re.search(r'"reached":(\{[^}]*\}|\[[^]]*\]|\d+)', cell.sh(reached, primary))[1]
        return cell.sh(f"""grep -rlaF --include=ledger.redb '"acknowledged":{position}' {data_of(cell, 'h1')}""", check=False)

    cell.until(is_recorded, "the ledger to have the primary's position")


def revert_primary(cell, backup=False):
    primary, secondary = start_mirrored(cell, backup=backup)
    cell.lab("snapshot", primary)
    add_note(cell, "second")
    wait_recorded(cell, primary)
    cell.lab("crash", secondary)
    cell.lab("revert", primary)
    # A placer that has not noticed the crash would promote the secondary, and then wait for that copy instead.
    wait_alive(cell, 1)
    cell.lab("boot", primary)
    return secondary, cell.expect(r"was reverted to an older state")


@kind("volume_unavailable/went_back", cause="A copy was reverted to an older state, and no other copy can take over.", fix="Start the node of the other copy.", hosts=3)
def went_back(cell):
    secondary, problem = revert_primary(cell)
    shows(cell, problem, "covey volume ls", secondary)
    cell.lab("boot", secondary)
    has_notes(cell, "first second")
    cell.expect_gone(problem)


def recover_without_copies(cell, backup=False):
    primary, secondary = start_mirrored(cell, backup=backup)
    cell.lab("crash", primary)
    cell.lab("crash", secondary)
    cell.until(lambda: "covey:" not in cell.covey(f"cell recover --yes --off {primary},{secondary}", check=False), "the recovery")
    cell.lab("boot", secondary)
    return primary, secondary, cell.expect(r"may have a newer copy")


@kind("volume_unavailable/in_doubt", cause="After a recovery, it is not known which copy is newer.", fix="Start the nodes of both copies. " + PROMOTE, hosts=3)
def in_doubt(cell):
    primary, secondary, problem = recover_without_copies(cell)
    cell.until(lambda: re.search(rf"{secondary} +alive", cell.covey("node ls", check=False)), "the secondary's node")
    follow_promotion(cell, problem, "first", {"NODE": secondary})


DIVERGED = "A copy with acknowledged writes was set aside, because an older one was promoted."


def diverge(cell):
    primary, problem = lose_only_current_copy(cell)
    follow_promotion(cell, problem, "first")
    cell.lab("boot", primary)
    return cell.expect(r"db/0 lacks some acknowledged writes; they are in the copy db-old-1/0")


@kind("volume_diverged", cause=DIVERGED, fix="The printed commands continue with that copy, and set the present data aside.", hosts=3)
def use_diverged_copy(cell):
    problem = diverge(cell)
    cell.follow(problem, "covey stop")
    has_notes(cell, "first second")
    cell.expect_gone(problem)


@kind("volume_diverged", cause=DIVERGED, fix="If you do not need its data, delete it with `covey volume rm`.", hosts=3)
def delete_diverged_copy(cell):
    problem = diverge(cell)
    problem.says("deletes that copy")
    cell.follow(problem, "covey volume rm", typed="y")
    cell.expect_gone(problem)
    has_notes(cell, "first")


@kind("volume_degraded/node_away", cause="The node of one copy is away.", fix="Bring back the node.", hosts=2)
def secondary_away(cell):
    start_mirrored(cell, 'prefer = ["node=h1"]')
    cell.lab("crash h2")
    problem = cell.expect(r"the volumes of root/db/0 are degraded")
    shows(cell, problem, "covey volume ls", "degraded")
    cell.expect(r"are degraded", "doctor").says("bring back or repair the node")
    cell.lab("boot h2")
    cell.expect_gone(problem)


@kind("volume_degraded/no_second_copy", cause="No other node can hold the second copy.", fix="Add a node.")
def no_second_copy(cell):
    cell.run(db(MIRRORED), wait=True)
    problem = cell.expect(r"there is no second copy", "doctor")
    problem.says("add a node")
    cell.lab("add h2")
    wait_mirror(cell, "in_sync")
    cell.expect_gone(problem)


@kind("volume_degraded/copies_differ", cause="A disk has damaged one of the copies.", fix="Check that the task's data is intact. Then overwrite the secondary with `covey volume verify --repair`.", hosts=2)
def copies_differ(cell):
    _, secondary = start_mirrored(cell, 'prefer = ["node=h1"]')
    cell.sh(f"echo damage | dd of=$(echo {data_of(cell, secondary)}/mirrors/*/image) bs=1M seek=50 conv=notrunc,fsync", secondary)
    cell.until(lambda: "--repair" in cell.covey("volume verify db/0", check=False), "the comparison")
    problem = cell.expect(r"the copies on h1 and h2 differ")
    assert "--repair" not in problem.offered("covey volume verify")
    shows(cell, problem, "covey volume verify", "differ")
    problem.says("overwrites the secondary.*first check")
    cell.follow(problem, "covey volume verify root/db/0 --repair", check=False)
    cell.expect_gone(problem)
    has_notes(cell, "first")


@kind("volume_resyncing", cause="One copy is catching up.", fix="Wait. `covey volume ls` shows the progress.", hosts=2)
def resyncing(cell):
    start_mirrored(cell, 'prefer = ["node=h1"]')
    cell.lab("crash h2")
    cell.covey("exec db -- dd if=/dev/urandom of=/data/more bs=1M count=12 conv=fsync")
    cell.lab("rate h1 16")
    cell.lab("boot h2")
    problem = cell.expect(r"the volumes of root/db/0 are resyncing", "doctor")
    shows(cell, problem, "covey volume ls", "resyncing")
    wait_mirror(cell, "in_sync")
    cell.expect_gone(problem)


@kind("volume_problem/no_failover", cause="Both copies are in sync, but the task would not fit on the secondary's node.", fix="Make room on that node.", hosts=2)
def no_failover(cell):
    start_mirrored(cell, 'prefer = ["node=h1"]')
    cell.run(job(f'command = {IDLE}\nmemory = "2500MiB"', 'require = ["node=h2"]'), wait=True)
    cell.covey("set db task.memory=2500MiB")
    problem = cell.expect(r"a failover could not start the task on h2: memory", "doctor")
    problem.says("make room on a node")
    cell.covey("stop web")
    cell.expect_gone(problem)


@kind("cannot_mirror", cause="A node lacks what mirrored volumes need.", fix="Give it loop devices, FUSE and e2fsprogs.", hosts=2)
def cannot_mirror(cell):
    cell.lab("kill h2")
    cell.sh("mount --bind /bin/false $(PATH=$PATH:/sbin:/usr/sbin; realpath $(which mkfs.ext4))", "h2")
    cell.lab("start h2")
    cell.run(db(MIRRORED), wait=True)
    problem = cell.expect(r"h2 cannot hold copies of mirrored volumes", "doctor")
    problem.says("e2fsprogs")
    cell.sh("umount $(PATH=$PATH:/sbin:/usr/sbin; realpath $(which mkfs.ext4))", "h2")
    cell.expect_gone(problem, timeout=75)
    wait_mirror(cell, "in_sync")


@kind("unknown_copy", cause="A node has a copy of mirrored volumes that no task uses.", fix="If you do not need its data, delete its directory and restart the agent.")
def unknown_copy(cell):
    cell.run(db(MIRRORED), wait=True)
    cell.covey("stop db --wait")
    cell.lab("kill h1")
    mirrors = f"{data_of(cell, 'h1')}/mirrors"
    known = cell.sh(f"ls {mirrors}").split()[0]
    cell.sh(f"cp -a {mirrors}/{known} {mirrors}/{known[:-1]}{'2' if known[-1] == '1' else '1'}")
    cell.lab("start h1")
    problem = cell.expect(r"h1 has a copy of mirrored volumes that no task uses", "doctor")
    directory = problem.says(r"is in (mirrors/\S+) in the node's data directory.*do not need the data, delete that directory")[1]
    cell.sh(f"rm -r {data_of(cell, 'h1')}/{directory}")
    cell.lab("kill h1")
    cell.lab("start h1")
    cell.expect("there is no second copy", "doctor")
    cell.expect_gone(problem)
    problem.says("and restart the agent")


@kind("backup_store", cause="Backups are scheduled, but the cell has no store.", fix="Set one with `covey volume store`.")
def no_store(cell):
    cell.run(db(top='backup = { schedule = "@daily" }'))
    problem = cell.expect(r"backups of root/db are scheduled, but the cell has no store", "doctor")
    cell.follow(problem, "covey volume store", store_arguments(cell))
    cell.expect_gone(problem)


def advance_clock_until_reported(cell, text):
    """Skips periods of a schedule until `cell doctor` says `text`. One jump may come before the node has noticed the schedule."""
    shifts = itertools.count(700, 700)

    def is_reported():
        cell.lab("clock", "h1", next(shifts))
        time.sleep(3)
        return text in cell.covey("cell doctor", check=False)

    cell.until(is_reported, f"the {text} to fail")


@kind("backup/failed", cause="A scheduled backup has failed.", fix="The job's events say why. Remove the cause, and run `covey volume backup`.")
def backup_failed(cell):
    set_store(cell)
    cell.run(db(top='before_backup = ["cat", "/data/notes"]\nbackup = { schedule = "@every 10m" }'), wait=True)
    advance_clock_until_reported(cell, "scheduled backup")
    problem = cell.expect(r"the scheduled backup of root/db/0 on h1 has failed", "doctor")
    shows(cell, in_sentence(problem, r"covey report events \S+"), "covey", "/data/notes")
    add_note(cell, "first")
    cell.follow(in_sentence(problem, r"covey volume backup \S+"), "covey")
    cell.expect_gone(problem)


@kind("backup/snapshot", cause="A scheduled snapshot of the cell has failed.", fix="Repair the store, and run `covey cell snapshot save --stored`.")
def snapshot_failed(cell):
    set_store(cell)
    store = cell.directory / "store"
    store.rename(cell.directory / "away")
    cell.covey("cell snapshot schedule '@every 10m'")
    advance_clock_until_reported(cell, "scheduled snapshot")
    problem = cell.expect(r"the scheduled snapshot of the cell on h1 has failed", "doctor")
    (cell.directory / "away").rename(store)
    cell.follow(in_sentence(problem, r"covey cell snapshot save \S+"), "covey")
    cell.expect_gone(problem)


LONG_PAUSE = "A backup would freeze the task for longer than the job allows."


def refuse_backup(cell):
    set_store(cell)
    cell.run(db(top='backup = { max_pause = "100ms" }'), wait=True)
    # Even listing these takes too long.
    cell.sh(f"""cd {data_of(cell, 'h1')}/volumes/root/db/0/data && python3 -c 'import os
for n in range(40000): os.symlink("b", str(n))'""")
    cell.covey("volume backup db/0", check=False)
    return cell.expect(r"got no backup.*would be frozen")


@kind("backup_pause", cause=LONG_PAUSE, fix="Set `backup.dump`, or raise `backup.max_pause`. Then run `covey volume backup`.")
def dump_instead(cell):
    problem = refuse_backup(cell)
    problem.says("set `backup.dump`")
    cell.run(db(top='backup = { max_pause = "100ms", dump = ["ls", "/data"] }'), wait=True)
    cell.follow(problem, "covey volume backup")
    cell.expect_gone(problem)


@kind("tenant_limit", cause="A tenant has reached one of their limits on a node.", fix="An admin raises it with the printed `covey user quota set`.")
def tenant_limit(cell):
    cell.covey("user add ann")
    cell.covey("user quota set ann node-processes=64")
    cell.write("web.toml", job(shell("while :; do sh -c \"for n in \\$(seq 100); do sleep 2 & done; wait\" 2>/dev/null && touch /done; sleep 3; done")))
    cell.covey("run web.toml --owner ann")
    problem = cell.expect(r"ann has reached their limit of processes on h1")
    cell.follow(problem, "covey user quota set", {"=N": "=1000"})
    cell.until(lambda: "yes" in cell.covey("exec ann/web -- sh -c '[ -e /done ] && echo yes'", check=False).split(), "all processes to start")
    cell.expect_gone(problem)
