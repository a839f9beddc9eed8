"""Nodes that have lost each other, and damaged images."""

from catalogue import kind, tested_by


def renumber(cell, hosts):
    """Gives all hosts new addresses. Unlike those of the lab, the agents are not told where the others are."""
    data = {}
    for host in hosts:
        data[host] = f"/var/lib/covey-lab/{cell.name}/{host}/data"
        cell.lab("kill", host)
    for number, host in enumerate(hosts, 1):
        cell.sh(f"ip -4 a flush dev eth0; ip a add 10.77.9.{number}/16 dev eth0; ip r add default dev eth0", host)
        cell.sh(f"setsid covey agent --data {data[host]} >>{data[host]}/../agent.log 2>&1 </dev/null &", host)


@kind("no_majority/new_addresses", cause="All nodes got new addresses at once.", fix="Run `covey node reach` on one node, with the new addresses of the others.", hosts=3)
def all_addresses_changed(cell):
    renumber(cell, ["h1", "h2", "h3"])
    problem = cell.expect(r"only 1 of 3 voters answers")
    cell.follow(problem, "covey node reach", {"ADDRESSES": "10.77.9.2 10.77.9.3"})
    cell.expect_gone(problem)


@kind("gone/new_address", cause="A node and its peers got new addresses at once.", fix="Run `covey node reach` with the node's new address.", hosts=2)
def both_addresses_changed(cell):
    renumber(cell, ["h1", "h2"])
    problem = cell.expect(r"h2 is gone", "doctor")
    cell.follow(problem, "covey node reach", {"ADDRESS": "10.77.9.2"})
    cell.expect_gone(problem)


tested_by(
    "failing/damaged_layer",
    cause="A file of the image is damaged on the node's disk.",
    fix="Nothing: the node unpacks or fetches the layer again.",
    test="cli/tests/it/nodes/damaged_layer.rs::a_damaged_layer_is_unpacked_again_beside_a_running_container",
)
