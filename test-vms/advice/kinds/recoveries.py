"""Upgrades, recoveries and rotations."""

from catalogue import kind
from kinds.node_steps import *

# An unoptimised binary has 200 MB.
UPGRADE_TIMEOUT_S = 240
VERSIONS = "The nodes run different versions."


def mix_versions(cell):
    newer = variant(cell, "9.0.0")
    restart(cell, "h2", binary=newer)
    return newer, cell.expect(r"versions differ: .*9.0.0 on h2", "doctor")


@kind("versions", cause=VERSIONS, fix="Run `covey cell upgrade BINARY`,", hosts=2)
def cell_is_upgraded(cell):
    newer, problem = mix_versions(cell)
    follow_words(cell, problem, r"covey cell upgrade BINARY", {"BINARY": newer}, timeout=UPGRADE_TIMEOUT_S)
    wait_alive(cell, 2)
    cell.expect_gone(problem)


@kind("versions", cause=VERSIONS, fix="or install the newer package on the other nodes.", hosts=2)
def package_is_installed(cell):
    newer, problem = mix_versions(cell)
    problem.says(r"install the newer package")
    restart(cell, "h1", binary=newer)
    wait_alive(cell, 2)
    cell.expect_gone(problem)


@kind("upgrade_unfinished", cause="All nodes are upgraded, but the ledger still has the old level.", fix="Wait a day, or run `covey cell upgrade --finish`. Either rules out a downgrade.")
def upgrade_is_finished(cell):
    restart(cell, binary=variant(cell, "9.0.0", next_level=True))
    problem = cell.expect(r"the ledger has level \d+, and the nodes know", "doctor")
    follow_words(cell, problem, r"covey cell upgrade --finish")
    cell.expect_gone(problem)


UPGRADE_FAILED = "An upgrade has failed on a node."


def fail_upgrade(cell):
    cell.covey(f"cell upgrade {variant(cell, '9.0.1', crashes=True)} --no-wait", timeout=UPGRADE_TIMEOUT_S)
    problem = cell.expect(r"the upgrade to covey 9.0.1 has failed: h1", "doctor", timeout=UPGRADE_TIMEOUT_S)
    problem.says(r"read the agent's log")
    require(r"agent/redb", (cell.lab_directory / "h1/agent.log").read_text())
    return problem


@kind("upgrade_failed", cause=UPGRADE_FAILED, fix="Read the agent's log there. Then upgrade again,")
def upgrade_is_repeated(cell):
    problem = fail_upgrade(cell)
    problem.says(r"upgrade again")
    cell.covey(f"cell upgrade {variant(cell, '9.0.2')}", timeout=UPGRADE_TIMEOUT_S)
    cell.expect_gone(problem)


@kind("upgrade_failed", cause=UPGRADE_FAILED, fix="or cancel with `covey cell upgrade --abort`.")
def upgrade_is_cancelled(cell):
    problem = fail_upgrade(cell)
    cell.follow(problem, "covey cell upgrade --abort")
    cell.expect_gone(problem)


UNHEARD = "Nodes have not returned since a recovery."


def recover_without_h1(cell):
    wait_settled(cell)
    cell.lab("crash h1")
    recover(cell, "h2")
    return cell.expect(r"unreachable since the recovery: h1", "doctor", "h2")


@kind("unheard", cause=UNHEARD, fix="Start them.", hosts=2)
def unheard_node_returns(cell):
    problem = recover_without_h1(cell)
    problem.says(r"start them")
    cell.lab("boot h1")
    cell.expect_gone(problem)


@kind("unheard", cause=UNHEARD, fix="If they are off, run `covey cell recover --off`. If they do run, a strict singleton can then run twice.", hosts=2)
def unheard_node_is_off(cell):
    problem = recover_without_h1(cell)
    cell.follow(problem, "covey cell recover --off")
    cell.expect_gone(problem)


@kind("lost_changes", cause="A node has returned with changes that the recovered cell lacks.", fix="Repeat those that you still want, and delete the file.", hosts=2)
def lost_changes_are_repeated(cell):
    wait_settled(cell)
    cell.lab("cut h1 h2")
    cell.run(job("late"))
    cell.lab("crash h1")
    cell.lab("heal")
    recover(cell, "h2")
    cell.lab("boot h1")
    problem = cell.expect(r"root/late was created", "doctor", "h2")
    problem.says(r"repeat the changes that you still want, and then delete the file on h1")
    cell.run(job("late"), wait=True)
    cell.sh(f"rm {problem.says(r'/[^ ]+/lost-changes.json')[0]}")
    cell.expect_gone(problem)


@kind("other_authority/recovery", cause="A node does not trust the authority that a recovery has created.", fix="Run the `covey cell recover trust` command on it that `covey cell doctor` shows on a recovered node.", hosts=2)
def new_authority_is_trusted(cell):
    wait_settled(cell)
    cell.lab("crash h1")
    restart(cell, "h2", f"rm {data(cell, 'h2')}/authority.*")
    cell.until(lambda: "error" not in cell.json("cell recover --yes --new-authority", "h2"), "the recovery")
    cell.lab("boot h1")
    left_behind = cell.expect(r"h2 has a new authority", "doctor")
    left_behind.says(r"that `covey cell doctor` shows on h2")
    problem = cell.expect(r"h1 does not trust the cell's new authority", "doctor", "h2")
    cell.follow(problem, "covey cell recover trust", host="h1")
    cell.expect_gone(problem)
    wait_alive(cell, 2)
    cell.expect_gone(left_behind)


MISSED_ROTATION = "A node was off during a rotation of the cell's authority."


def miss_rotation(cell):
    cell.lab("kill h2")
    cell.expect(r"h2 is gone")
    cell.covey("cell rotate --grace 1s")
    return cell.expect(r"h2 missed a rotation", "doctor")


def trust_with_token(cell, problem):
    token = cell.sh(f"{problem.offered('covey cell token')} 2>/dev/null").strip()
    follow_words(cell, problem, r"covey cell recover trust \S+ --token TOKEN", {"TOKEN": token}, host="h2")
    wait_alive(cell, 2)


@kind("missed_rotation", cause=MISSED_ROTATION, fix="Make a token, and run `covey cell recover trust` with it on that node.", hosts=2)
def node_gets_a_token(cell):
    problem = miss_rotation(cell)
    cell.lab("start h2")
    trust_with_token(cell, problem)
    cell.expect_gone(problem)


@kind("missed_rotation", cause=MISSED_ROTATION, fix="If the node and its volumes are lost, run `covey node rm`.", hosts=2)
def node_that_missed_is_removed(cell):
    problem = miss_rotation(cell)
    follow_words(cell, problem, r"covey node rm( NAME)?", {"NAME": "h2"})
    cell.expect_gone(problem)


@kind("other_authority/rotation", cause="This node has missed a rotation.", fix="Run the `covey cell recover trust` command here that `covey cell doctor` shows on another node, with a new token.", hosts=2)
def node_finds_the_command(cell):
    shown = miss_rotation(cell)
    cell.lab("start h2")
    problem = cell.expect(r"h1 has a new authority", "doctor", "h2")
    problem.says(r"that `covey cell doctor` shows on h1; after a rotation it needs a new token")
    trust_with_token(cell, shown)
    cell.expect_gone(problem)


ROTATION_ADVISED = "A full node was removed or demoted, and may have kept the key of the cell's authority."


def remove_full_node(cell):
    cell.lab("kill h2")
    cell.expect(r"h2 is gone")
    assert "a rotation locks out" in cell.covey("node rm h2")
    return cell.expect(r"h2 may have kept the key")


@kind("rotation_advised", cause=ROTATION_ADVISED, fix="Run `covey cell rotate`.", hosts=2)
def key_is_replaced(cell):
    problem = remove_full_node(cell)
    follow_words(cell, problem, r"covey cell rotate(?! --)")
    cell.expect_gone(problem)


@kind("rotation_advised", cause=ROTATION_ADVISED, fix="If you still trust the machine, run `covey cell rotate --dismiss`.", hosts=2)
def reminder_is_dismissed(cell):
    problem = remove_full_node(cell)
    follow_words(cell, problem, r"covey cell rotate --dismiss")
    cell.expect_gone(problem)


@kind("rotation_unfinished", cause="A rotation of the cell's authority waits for users.", fix="Wait, or run `covey cell rotate --finish`. Users who have not connected since then need a new token.")
def rotation_is_finished(cell):
    cell.covey("cell rotate --grace 24h --no-wait")
    problem = cell.expect(r"is not finished: it waits for users", "doctor")
    cell.follow(problem, "covey cell rotate --finish")
    cell.expect_gone(problem)
