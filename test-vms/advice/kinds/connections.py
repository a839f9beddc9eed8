"""Connections between nodes."""

import subprocess
from pathlib import Path

from catalogue import cannot_plant, kind, tested_by
from kinds.node_steps import *

GONE = "No node reaches a node."


def lose_node(cell, *fault):
    cell.lab(*fault)
    return cell.expect(r"h2 is gone: no node reaches it", "doctor")


@kind("gone/down", cause=GONE, fix="Start its agent,", hosts=2)
def agent_is_started(cell):
    problem = lose_node(cell, "kill h2")
    problem.says(r"start its agent")
    cell.lab("start h2")
    cell.expect_gone(problem)


@kind("gone/down", cause=GONE, fix="or repair its network.", hosts=2)
def network_is_repaired(cell):
    problem = lose_node(cell, "cut h1 h2")
    problem.says(r"repair its network")
    cell.lab("heal")
    cell.expect_gone(problem)


@kind("gone/down", cause=GONE, fix="If it never comes back, run `covey node rm`, which gives up the volumes on it.", hosts=2)
def gone_node_is_removed(cell):
    problem = lose_node(cell, "crash h2")
    cell.expect(r"h2 is gone")
    follow_words(cell, problem, r"covey node rm h2")
    cell.expect_gone(problem)
    problem.says(r"start its agent.*give it up with its volumes")


def cut_pair(cell, pattern, host, advice):
    cell.lab("cut h1 h2")
    problem = cell.expect(pattern, "doctor", host)
    problem.says(advice)
    cell.lab("heal")
    cell.expect_gone(problem)
    wait_healthy(cell, host)


@kind("unreachable/filter", cause="A node responds to other nodes, but not to this one.", fix="Allow UDP 7411 between the two in both directions.", hosts=3)
def node_is_unreachable(cell):
    cut_pair(cell, r"h2 answers h3, but not h1", "h1", r"allow UDP between the two nodes")


@kind("no_connection", cause="Two other nodes cannot reach each other.", fix="Allow UDP 7411 between them.", hosts=3)
def pair_has_no_connection(cell):
    cut_pair(cell, r"h1 does not reach h2", "h3", r"allow UDP from the first node to the second")


@kind("not_reporting", cause="A node is up, but the placer cannot reach it.", fix="Allow UDP 7411 between them in both directions.", hosts=2)
def node_does_not_report(cell):
    # With h2 as a worker, h1 stays the only voter. Otherwise the placer could move to a node that reaches both.
    demote(cell, "h2")
    cell.lab("add h3")
    wait_settled(cell)
    cell.lab("cut h1 h2")
    problem = cell.expect(r"h2 is up but does not report to the placer h1.*cannot reach it", "doctor", "h3")
    problem.says(r"allow UDP 7411 between them")
    cell.lab("heal")
    cell.expect_gone(problem)


@kind("not_answering", cause="An agent hangs, or gets no CPU.", fix="Restart the agent. Containers are not affected.", hosts=2)
def agent_hangs(cell):
    # The agent reads this file to examine itself, and opening a pipe blocks.
    pipe = data(cell, "h2") / "lost-changes.json"
    cell.sh(f"mkfifo {pipe}", "h2")
    problem = cell.expect(r"h2 is up but answers no requests", "doctor")
    problem.says(r"restart the agent")
    restart(cell, "h2", f"rm {pipe}")
    cell.expect_gone(problem)
    wait_healthy(cell)


OTHER_CELL = "A node of another cell has the address of a node."


def replace_with_stranger(cell):
    cell.lab("crash h2")
    cell.lab("add h3 --bare")
    cell.sh(f"ip address add {address('h2')}/16 dev eth0", "h3")
    second_agent(cell, "h3", "/srv/other", f"{address('h2')}:7411")
    cell.sh("ip neighbour flush all")
    return cell.expect(r"a node of another cell answers at the address of h2", "doctor")


@kind("other_cell", cause=OTHER_CELL, fix="Start the node's agent with its own data directory.", hosts=2)
def right_directory_returns(cell):
    problem = replace_with_stranger(cell)
    problem.says(r"start the agent of h2 with its data directory")
    cell.lab("crash h3")
    cell.lab("boot h2")
    cell.expect_gone(problem)
    wait_alive(cell, 2)


@kind("other_cell", cause=OTHER_CELL, fix="If that is lost, run `covey node rm`, and join again.", hosts=2)
def directory_is_lost(cell):
    problem = replace_with_stranger(cell)
    cell.expect(r"h2 is gone")
    follow_words(cell, problem, r"covey node rm h2")
    cell.expect_gone(problem)


@kind("clock/offset", cause="A node's clock differs from the others.", fix="Synchronise it.", hosts=3)
def clock_is_ahead(cell):
    cell.lab("clock h3 90")
    problem = cell.expect(r"the clock of h3 is \d+ s ahead of the others", "doctor")
    problem.says(r"synchronise that machine's clock")
    cell.lab("clock h3 0")
    cell.expect_gone(problem)


@kind("clock/refused", cause="A node's clock is so wrong that certificates are refused.", fix="Set it. The node continues by itself.", hosts=3)
def clock_is_in_the_past(cell):
    set_clock_back(cell, "h3")
    problems = [cell.expect(r"the clock of h3 is probably wrong", "doctor"), cell.expect(r"the clock of h3 is wrong", "doctor", "h3")]
    for problem in problems:
        problem.says(r"set its clock")
    cell.lab("clock h3 0")
    for problem in problems:
        cell.expect_gone(problem)
    wait_alive(cell, 3)


@kind("relayed/filter", cause="A filter drops the direct packets between two nodes.", fix="Allow UDP 7411 between them in both directions.", hosts=2)
def filter_is_opened(cell):
    # Only the paths to a node behind a router are relayed.
    cell.lab("add h3 --nat")
    wait_settled(cell)
    cell.lab("cut h2 h3")
    problem = cell.expect(r"h2 and h3 talk through h1.*direct packets are lost", "doctor")
    problem.says(r"allow UDP 7411 between them")
    cell.lab("heal")
    cell.expect_gone(problem)


def add_closed_nodes(cell, router="ordinary"):
    cell.lab("add h2 --nat")
    cell.lab(f"add h3 --nat {router}")


@kind("one_relay", cause="Only one node can relay for the nodes behind routers.", fix="Open UDP 7411 on a second node.")
def second_relay_is_added(cell):
    add_closed_nodes(cell)
    problem = cell.expect(r"if h1 fails, h2 and h3 may lose contact", "doctor")
    problem.says(r"open UDP 7411 on a second node")
    cell.lab("add h4")
    cell.expect_gone(problem)


@kind("no_open_node", cause="No node can relay for the nodes behind routers.", fix="Open UDP 7411 on a full node, or bring such a node back.")
def open_node_returns(cell):
    add_closed_nodes(cell)
    cell.expect(r"if h1 fails", "doctor", "h2")
    cell.lab("crash h1")
    problem = cell.expect(r"no open node is available to relay between h2 and h3", "doctor", "h2")
    problem.says(r"bring back a node that has it open")
    cell.lab("boot h1")
    cell.expect_gone(problem)


@kind("mesh_handshake", cause="A firewall passes the agents' own packets, but blocks WireGuard.", fix="Allow WireGuard on the agents' UDP port.", hosts=2)
def wireguard_is_blocked(cell):
    # The first four bytes of a WireGuard packet are its type, in little-endian order.
    rule = "udp dport 7411 @th,64,32 { 0x01000000, 0x02000000, 0x04000000 } drop"
    cell.sh(f"nft 'add table inet censor; add chain inet censor in {{ type filter hook input priority 0; }}; add rule inet censor in {rule}'", "h2")
    cell.run(job("client", "h1"))
    cell.run(job("server", "h2"), wait=True)
    server = re.search(r"inet (10\.[\d.]+)", cell.covey("exec server -- ip address"))[1]
    cell.spawn(f"while sleep 1; do covey exec client -- timeout 3 wget -qO- {server}; done")
    problem = cell.expect(r"h\d's mesh completes no handshake with h\d", "doctor")
    problem.says(r"no firewall between them blocks WireGuard")
    cell.sh("nft delete table inet censor", "h2")
    cell.expect_gone(problem)


@kind("fragments", cause="The link between two nodes has a small MTU, as in a VPN.", fix="Raise the MTU, or connect the nodes directly.", hosts=2)
def link_is_narrow(cell):
    cell.sh("ip link set eth0 mtu 1280")
    problem = cell.expect(r"on h1, the path to h2 carries 1280 bytes", "doctor")
    problem.says(r"raise the link's MTU")
    cell.sh("ip link set eth0 mtu 1500")
    cell.expect_gone(problem)


@kind("relayed/routers", cause="There is no direct path through the routers of two nodes.", fix="Forward UDP 7411 on the router of either node.")
def port_is_forwarded(cell):
    add_closed_nodes(cell, "random")
    problem = cell.expect(r"h2 and h3 talk through h1.*router", "doctor")
    problem.says(r"forward UDP 7411 on the router of either node")
    forward_port(cell, "h2")
    cell.expect_gone(problem)


def forward_port(cell, host):
    groups = subprocess.run(["find", "/sys/fs/cgroup", "-path", f"*/{cell.name}/*{host}/router/*cgroup.procs"], capture_output=True, text=True).stdout.split()
    router = next(pid for group in groups for pid in Path(group).read_text().split())
    rules = f"""
        add chain ip router forwards {{ type nat hook prerouting priority -100; }}
        add rule ip router forwards iifname eth0 udp dport 7411 dnat to 192.168.{host[1:]}.2
        insert rule ip router forwarded udp dport 7411 accept
    """
    subprocess.run(["nsenter", "--net", "--target", router, "nft", "-f", "-"], input=rules, text=True, check=True)


tested_by(
    "rejected_packets",
    cause="A removed node or a stranger sends packets to the mesh.",
    fix="Shut the sender down. The note ends ten minutes later.",
    test="gossip/mesh/src/router/tests.rs::rejected_packets_are_forgotten_after_their_sender_has_stopped",
)

cannot_plant(
    "saturated",
    cause="Encryption takes a whole core, and the mesh drops packets.",
    fix='Spread the busiest tasks over more nodes, or give them `network = "host"`.',
    reason="The mesh must have a core to itself, which a shared machine cannot promise. The finding then lasts ten minutes, and the simulation has no CPU time.",
)
