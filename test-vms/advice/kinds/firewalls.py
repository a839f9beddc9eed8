"""ufw and firewalld. They need systemd and a kernel of their own, so `make test-firewalls` follows the advice in a virtual machine."""

from catalogue import tested_by

tested_by(
    "firewall/ufw",
    cause="ufw drops the packets of tasks.",
    fix="Run the `ufw` commands that `covey why` prints on that node. They exempt covey's interfaces and its UDP port from ufw.",
    test="test-vms/firewalls/checks::with_ufw",
)
tested_by(
    "firewall/firewalld",
    cause="firewalld drops the packets of tasks.",
    fix="Run the `firewall-cmd` commands that `covey why` prints on that node. They put covey's interfaces into the zone `trusted`, and open its UDP port.",
    test="test-vms/firewalls/checks::with_firewalld",
)
