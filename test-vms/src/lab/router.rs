//! Home routers. A router is a network namespace between a host and the bridge. It takes the host's port and the
//! host's address in the lab's network, so all network faults apply to it. It is powered on and off with its host.

use std::{fs, net::Ipv4Addr};

use super::{
    Error, Lab, Nat, Result, Router, Uplink,
    namespaces::{Kind, Namespaces},
    network::{Network, run_ip_batch, run_with_input},
};

/// The cgroup of a router, a child of [`Network::equipment`].
const CGROUP: &str = "router";

impl Lab {
    /// Gives a host's router another outer address. The router forgets its connections, and the host is not told.
    ///
    /// # Errors
    /// Fails if the host has no router, or the address is invalid or in use.
    pub fn set_outer_address(&self, host: &str, addr: Ipv4Addr) -> Result<()> {
        let (_lock, mut state) = self.lock_state()?;
        let mut changed = self.host_state(&state, host)?.clone();
        if !matches!(changed.uplink, Uplink::Nat(_)) {
            return Err(Error::NoRouter(host.to_owned()));
        }
        state.check_address(host, addr)?;
        if changed.power {
            let cgroups = self.network()?.equipment(host)?.existing_child(CGROUP);
            let commands =
                format!("addr del {}/16 dev eth0\naddr add {addr}/16 brd + dev eth0\n", changed.addr);
            run_ip_batch(Namespaces::existing(Kind::Network, cgroups).command("ip", None)?, &commands)?;
        }
        changed.addr = addr;
        state.hosts.insert(host.to_owned(), changed);
        self.files.save(&state)
    }
}

impl Network {
    /// Creates a router with the host behind it. The caller connects the router's `eth0` to the bridge.
    pub(super) fn create_router(&self, name: &str, router: Router, host: &Namespaces) -> Result<Namespaces> {
        const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
        let space = Namespaces::create(Kind::Network, self.equipment(name)?.child(CGROUP)?, name)?;
        space.run_in_network(|| fs::write(FORWARDING, "1").map_err(Error::file("write", FORWARDING)))?;
        run_with_input(space.command("nft", None)?.args(["-f", "-"]), &nft_rules(router.nat))?;

        let pid = host.holder().unwrap_or_default();
        let gateway = router.gateway();
        let lan = format!(
            "link add lan type veth peer name eth0 netns {pid}\n\
             addr add {gateway}/24 dev lan\nlink set lan addrgenmode none up\n"
        );
        run_ip_batch(space.command("ip", None)?, &lan)?;
        let card = format!(
            "link set lo up\naddr add {}/24 brd + dev eth0\nlink set eth0 addrgenmode none up\n\
             route add default via {gateway}\n",
            router.host_address()
        );
        run_ip_batch(host.command("ip", None)?, &card)?;
        Ok(space)
    }
}

fn nft_rules(nat: Nat) -> String {
    const DROP_UNSOLICITED: &str = r#"iifname "eth0" ct state new drop;"#;
    let ports = if nat == Nat::Random { "fully-random" } else { "" };
    let input_filter = if nat == Nat::Lax { "" } else { DROP_UNSOLICITED };
    format!(
        r#"table ip router {{
  chain outgoing {{ type nat hook postrouting priority 100; oifname "eth0" masquerade {ports}; }}
  chain incoming {{ type filter hook input priority 0; {input_filter} }}
  chain forwarded {{ type filter hook forward priority 0; {DROP_UNSOLICITED} }}
}}
"#
    )
}
