"""Nodes that are down, the voters and the ledger."""

from concurrent.futures import ThreadPoolExecutor

from catalogue import cannot_plant, kind
from kinds.node_steps import *

NO_MAJORITY = "At most half of the voters respond."


def lose_majority(cell):
    cell.lab("crash h2")
    cell.lab("crash h3")
    return cell.expect(r"only 1 of 3 voters answers")


@kind("no_majority", cause=NO_MAJORITY, fix="Bring back the voters that `covey cell doctor` names.", hosts=3)
def voters_return(cell):
    problem = lose_majority(cell)
    shown = cell.follow(problem, "covey cell doctor", check=False)
    require(r"h2 is gone", shown)
    require(r"bring back voters", shown)
    cell.lab("boot h2")
    cell.expect_gone(problem)
    cell.run(job("web"), wait=True)


@kind("no_majority", cause=NO_MAJORITY, fix="If they are lost, run `covey cell recover`, which can lose the latest changes.", hosts=3)
def voters_are_lost(cell):
    problem = lose_majority(cell)
    examined = cell.expect(r"bring back voters", "doctor")
    cell.follow(problem, "covey cell recover", typed="yes")
    cell.expect_gone(problem)
    cell.run(job("web"), wait=True)
    problem.says(r"covey cell doctor .*covey cell recover .*can lose")
    examined.says(r"bring back voters .*covey cell recover.*can lose")


@kind("no_placer/cut", cause="The voters run, but cannot reach each other.", fix="Allow UDP 7411 between them.", hosts=3)
def voters_are_cut(cell):
    # A node behind a router reaches all voters, but does not relay for them.
    cell.lab("add h4 --nat")
    wait_settled(cell)
    cell.lab("cut h1 h2,h3")
    cell.lab("cut h2 h3")
    problem = cell.expect(r"no placer answers.*allow UDP 7411 between the voters", "doctor", "h4")
    cell.lab("heal")
    cell.expect_gone(problem)


@kind("no_placer/disks", cause="The voters cannot elect a placer, because their disks hang.", fix="Repair the disks.", hosts=1)
def voters_cannot_write(cell):
    cell.lab("slow-disk h1 60000")
    cell.spawn("echo x | covey secret set one")
    problem = cell.expect(r"no placer answers", "doctor")
    problem.says(r"check the voters' logs|faster disk")
    cell.expect(r"h1 cannot write its ledger", "doctor")
    cell.lab("slow-disk h1 0")
    cell.expect_gone(problem)


GONE = "A node is off, or has lost its network or its agent."
REMOVE = "If it never comes back, run `covey node rm`, which gives up the volumes on it."


@kind("nodes_gone/one", cause=GONE, fix="Check its power, network and agent.", hosts=2)
def node_returns(cell):
    cell.lab("crash h2")
    problem = cell.expect(r"h2 is gone")
    problem.says(r"check its power, network and agent")
    require(r"h2.* gone", cell.follow(problem, "covey report events"))
    cell.lab("boot h2")
    cell.expect_gone(problem)


@kind("nodes_gone/one", cause=GONE, fix=REMOVE, hosts=2)
def node_is_removed(cell):
    cell.lab("crash h2")
    problem = cell.expect(r"h2 is gone")
    cell.follow(problem, "covey node rm")
    cell.expect_gone(problem)
    problem.says(r"covey report events .*covey node rm h2 .*volumes")


@kind("nodes_gone/tasks", cause="A node is gone, and no other node can run its tasks.", fix="Bring it back, or follow `covey why JOB`.", hosts=2)
def tasks_have_no_other_node(cell):
    cell.run(job("web", "h2"), wait=True)
    cell.lab("crash h2")
    problem = cell.expect(r"h2 is gone; 1 of its tasks has no other node")
    require(r"h2", cell.follow(problem, "covey why", check=False))
    cell.lab("boot h2")
    cell.expect_gone(problem)


@kind("nodes_gone/rack", cause="Most nodes of a rack or zone are gone.", fix="Check their power and network.", hosts=5, lab_options=["--racks", "2"])
def rack_is_gone(cell):
    cell.lab("cut h1,h3,h5 h2,h4")
    problem = cell.expect(r"rack r2.*h\d and h\d are gone")
    problem.says(r"check their power and network")
    require(r"h4 is gone", cell.follow(problem, "covey cell doctor", check=False))
    cell.lab("heal")
    cell.expect_gone(problem)


@kind("nodes_suspect", cause="A node has stopped responding, but does not count as gone yet.", fix="Repair what `covey cell doctor` finds.", hosts=2)
def node_is_silent(cell):
    cell.covey("cell set lost-after=1h")
    cell.lab("cut h1 h2")
    problem = cell.expect(r"no response from h2")
    require(r"repair its network", cell.follow(problem, "covey cell doctor", check=False))
    cell.lab("heal")
    cell.expect_gone(problem)


VOTER_AWAY = "One of the voters does not respond."


def lose_voter(cell):
    cell.lab("kill h3")
    return cell.expect(r"1 of 3 voters does not answer: h3", "doctor")


@kind("voter_away/down", cause=VOTER_AWAY, fix="Start its agent.", hosts=3)
def voter_is_started(cell):
    problem = lose_voter(cell)
    problem.says(r"start its agent again")
    cell.lab("start h3")
    cell.expect_gone(problem)


@kind("voter_away/down", cause=VOTER_AWAY, fix="Or add a node, which takes over the vote.", hosts=3)
def voter_is_replaced(cell):
    problem = lose_voter(cell)
    problem.says(r"add a node")
    cell.lab("add h4")
    cell.expect_gone(problem)


@kind("voter_away/down", cause=VOTER_AWAY, fix=REMOVE, hosts=3)
def voter_is_removed(cell):
    problem = lose_voter(cell)
    cell.expect(r"h3 is gone")
    follow_words(cell, problem, r"covey node rm NAME", {"NAME": "h3"})
    cell.expect_gone(problem)
    problem.says(r"start its agent again.*volumes")


@kind("voter_away/clock", cause="The others refuse a voter because of its clock.", fix="Set the clock.", hosts=3)
def voter_has_wrong_clock(cell):
    set_clock_back(cell, "h3")
    problem = cell.expect(r"voters does not answer: h3.*set the clock of its machine", "doctor")
    cell.lab("clock h3 0")
    cell.expect_gone(problem)
    wait_alive(cell, 3)


@kind("voters_settling", cause="A new node has not got its vote yet.", fix="Wait a few seconds.", hosts=2)
def votes_are_added(cell):
    # The slow disk makes the change last long enough to be seen.
    cell.lab("slow-disk h1 300")
    with ThreadPoolExecutor() as pool:
        added = pool.submit(cell.lab, "add h3")
        problem = cell.expect(r"of 3 nodes vote, and 3 should", "doctor")
        added.result()
    problem.says(r"fix: nothing")
    cell.expect_gone(problem)


DRAINED_VOTER = "A drained node still votes, because no other node can."


def drain_voter(cell):
    cell.covey("node drain h3")
    return cell.expect(r"h3 is drained but still votes", "doctor")


@kind("drained_voter", cause=DRAINED_VOTER, fix="Add a node before you switch it off.", hosts=3)
def drained_voter_is_replaced(cell):
    problem = drain_voter(cell)
    problem.says(r"add a node")
    cell.lab("add h4")
    cell.expect_gone(problem)


@kind("drained_voter", cause=DRAINED_VOTER, fix="To remove it for good, run `covey node leave` on it.", hosts=3)
def drained_voter_leaves(cell):
    problem = drain_voter(cell)
    follow_words(cell, problem, r"covey node leave(?= on it)", host="h3")
    cell.expect_gone(problem)


@kind("one_voter", cause="In a cell of two nodes, only one votes.", fix="Add a third node.", hosts=2)
def third_node_is_added(cell):
    problem = cell.expect(r"of two nodes, only h1 votes", "doctor")
    problem.says(r"add a third node")
    cell.lab("add h3")
    cell.expect_gone(problem)


@kind("far_voters", cause="The voters are far apart.", fix="Run most of them close to each other.", hosts=3)
def voters_move_closer(cell):
    for host in ("h2", "h3"):
        cell.lab("delay", host, 70)
    problem = cell.expect(r"the voters are far apart", "doctor")
    problem.says(r"run most of the voters close to each other")
    cell.lab("delay h2 0")
    cell.expect_gone(problem)


@kind("slow_voter_disk", cause="A voter's disk takes long to flush.", fix="Move its data directory to a faster disk.")
def voter_gets_faster_disk(cell):
    cell.lab("slow-disk h1 400")
    for number in range(5):
        cell.sh(f"echo {number} | covey secret set one")
    problem = cell.expect(r"the voter h1 takes \d+ ms to flush its disk", "doctor")
    problem.says(r"move its data directory to a faster disk")
    cell.lab("slow-disk h1 0")
    restart(cell)
    cell.expect_gone(problem)


cannot_plant(
    "placers",
    cause="Two nodes say that they are the placer.",
    fix="Check again in a moment.",
    reason="The placer's lease rules this out. It shows only if the placer changes between the responses of two nodes.",
)


@kind("ledger_level", cause="Some voters run an older version.", fix="Install the newer version on them.", hosts=3)
def voters_get_newer_version(cell):
    newer = variant(cell, "9.0.0", next_level=True)
    restart(cell, "h3", binary=newer)
    problem = cell.expect(r"other voters know \d+.*install the newer version on h[12] and h[12]", "doctor")
    for host in ("h2", "h1"):
        restart(cell, host, binary=newer)
    wait_alive(cell, 3)
    cell.expect_gone(problem)


@kind("ledger_broken", cause="A node cannot write its ledger, because its disk is full, read-only or hangs.", fix="Repair the disk. The node continues by itself.", hosts=3)
def ledger_disk_hangs(cell):
    cell.lab("slow-disk h3 60000")
    cell.sh("echo x | covey secret set one")
    problem = cell.expect(r"h3 cannot write its ledger", "doctor")
    problem.says(r"repair it if it hangs")
    cell.lab("slow-disk h3 0")
    cell.expect_gone(problem)


@kind("ledger_behind/lag", cause="A node's copy of the ledger lags behind.", fix="Wait. If it does not catch up, look for the cause in its log.", hosts=3)
def ledger_catches_up(cell):
    cell.lab("slow-disk h3 60000")
    cell.sh("for number in $(seq 110); do echo $number | covey secret set one; done >/dev/null")
    problem = cell.expect(r"the ledger of h3 is \d+ entries behind", "doctor")
    problem.says(r"check its agent's log")
    cell.until(lambda: re.search(r"(WARN|ERROR).*(disk|ledger)", (cell.lab_directory / "h3/agent.log").read_text()), "the log to name the cause")
    cell.lab("slow-disk h3 0")
    cell.expect_gone(problem)


@kind("ledger_behind/restored", cause="The only voter has lost changes that another node still has.", fix="Run `covey cell recover` on that node.", hosts=2)
def only_voter_is_restored(cell):
    wait_settled(cell)
    restart(cell, "h1", f"cp {data(cell, 'h1')}/ledger.redb old.redb")
    cell.run(job("late", "h2"), wait=True)
    wait_settled(cell)
    restart(cell, "h1", f"cp old.redb {data(cell, 'h1')}/ledger.redb; rm {data(cell, 'h1')}/ledger.commits")
    problem = cell.expect(r"the only voter, has lost changes that h2 still has", "doctor")
    problem.says(r"` on h2")
    cell.follow(problem, "covey cell recover", host="h2", typed="yes")
    cell.expect_gone(problem)
    cell.expect(r"late", "ps")
