"""Causes that were found in the bug reports of other systems."""

from catalogue import kind
from cell import IDLE

NOT_MOUNTED = "The disk or share with a host path of the task is not mounted."
MISSING_FILE = "A file of the node that the task mounts has been deleted."
MOUNT = "mount --bind /srv/disk /srv/nas"


def lose(cell, path, command):
    """Runs a task with a host path, and starts it again after the command."""
    volume = f'{{ host = "{path}", path = "/data", write = true }}'
    cell.run(f'name = "app"\n[task]\nimage = "app:1"\ncommand = {IDLE}\nvolumes = [{volume}]\n', wait=True)
    cell.sh(command)
    cell.covey("restart app")


def sees(cell, test):
    cell.until(lambda: "seen" in cell.covey(f"exec app -- sh -c 'test {test} && echo seen'", check=False).split(), test)


def unmount(cell):
    cell.sh(f"mkdir -p /srv/nas /srv/disk/app && touch /srv/disk/app/orders && {MOUNT}")
    lose(cell, "/srv/nas/app", "umount -l /srv/nas")
    problem = cell.expect(r"/srv/nas is no longer mounted")
    cell.sh("test ! -e /srv/nas/app")
    return problem


def delete_file(cell):
    cell.sh("touch /srv/app.conf")
    lose(cell, "/srv/app.conf", "rm /srv/app.conf")
    return cell.expect(r"the file /srv/app.conf is missing")


def forget(cell, problem):
    cell.sh(problem.says(r"`(rm [^`]+)`")[1])
    sees(cell, "-d /data")
    cell.expect_gone(problem)


@kind("failing/not_mounted", cause=NOT_MOUNTED, fix="Mount it. The task then starts by itself.")
def mounted_again(cell):
    problem = unmount(cell)
    problem.says("mount it")
    cell.sh(MOUNT)
    sees(cell, "-f /data/orders")
    cell.expect_gone(problem)


@kind("failing/not_mounted", cause=NOT_MOUNTED, fix="To start without that data, run the `rm` command that `covey why` prints, on the node.")
def disk_is_retired(cell):
    problem = unmount(cell)
    problem.says("without its data")
    forget(cell, problem)


@kind("failing/missing_host_file", cause=MISSING_FILE, fix="Put the file back. The task then starts by itself.")
def file_is_back(cell):
    problem = delete_file(cell)
    problem.says("put it back")
    cell.sh("touch /srv/app.conf")
    sees(cell, "-f /data")
    cell.expect_gone(problem)


@kind("failing/missing_host_file", cause=MISSING_FILE, fix="To get an empty directory instead, run the `rm` command that `covey why` prints, on the node.")
def file_becomes_directory(cell):
    forget(cell, delete_file(cell))


@kind("disk/inodes", cause="A node's disk has space, but too many files.", fix="Delete many files. `du --inodes -x` finds them.", lab_options=["--disk", "1GiB"])
def no_inodes(cell):
    data = cell.lab_directory / "h1/data"
    cell.sh(f"mkdir {data}/junk && cd {data}/junk && seq $(( $(stat -f -c %d .) - 500 )) | xargs touch")
    problem = cell.expect(r"running out of inodes")
    largest = cell.sh(f"cd {data} && {problem.says(r'`(du [^`]+)`')[1]} | sort -n | tail -n 2 | head -n 1").split()[-1]
    assert largest == "./junk", largest
    cell.sh(f"rm -r {data}/junk")
    cell.expect_gone(problem)
