//! The lab's network: a bridge in its own network namespace, the *hub*, with one port for each host, named after the
//! host. All labs use the addresses 10.77.0.0/16, because no lab can reach another one or this machine.

use std::{
    io::Write,
    process::{Command, Stdio},
};

use super::{
    Error, Result, Uplink, faults,
    namespaces::{Kind, Namespaces},
    state::{Host, State, host_number},
};
use crate::{
    cgroups::Cgroups,
    error::{INSTALL_HINT, output_of},
    guest::{GUEST_ADDR, LAB_IP},
};

/// The cgroup of the hub's processes, a child of the lab's.
const HUB_CGROUP: &str = "hub";

/// The tap device of a virtual machine's network card, in the host's network namespace.
pub(super) const GUEST_TAP: &str = "vm";
/// The tap device of the control link between lab and guest.
pub(super) const CONTROL_TAP: &str = "cable";

/// The hardware address of a host; `a` and `b` are the last two bytes of its number.
pub(super) fn mac(a: u8, b: u8) -> String {
    format!("02:c0:7e:00:{a:02x}:{b:02x}")
}

/// The network namespace that contains the bridge.
pub(super) struct Network {
    pub(super) hub: Namespaces,
    cgroups: Cgroups,
}

impl Network {
    pub(super) fn create(lab: &Cgroups) -> Result<Self> {
        let made = || -> Result<Self> {
            let cgroups = lab.child(HUB_CGROUP)?;
            let network =
                Self { hub: Namespaces::create(Kind::Network, cgroups.clone(), HUB_CGROUP)?, cgroups };
            network.ip("link set lo up\nlink add br0 type bridge mcast_snooping 0\nlink set br0 addrgenmode none up\n")?;
            Ok(network)
        };
        made().map_err(Error::context("create the lab's network"))
    }

    pub(super) fn existing(lab: &Cgroups) -> Self {
        let cgroups = lab.existing_child(HUB_CGROUP);
        Self { hub: Namespaces::existing(Kind::Network, cgroups.clone()), cgroups }
    }

    /// The cgroup of a host's router and delay line. They do not count against the host's limits.
    pub(super) fn equipment(&self, host: &str) -> Result<Cgroups> {
        self.cgroups.child(host)
    }

    /// The PID of the process that keeps the namespace alive.
    pub(super) fn holder(&self) -> Option<i32> {
        self.hub.holder()
    }

    /// Connects a host: a veth pair from a port of the bridge to the host's `eth0`. For a virtual machine a second
    /// bridge connects `eth0` to the emulator's tap device.
    pub(super) fn connect(&self, name: &str, host: &Host, space: &Namespaces) -> Result<()> {
        let what = || Error::context(format!("connect host `{name}` to the lab's network"));
        let on_bridge = match host.uplink {
            Uplink::Nat(router) => self.create_router(name, router, space).map_err(what())?,
            _ => space.clone(),
        };
        let pid = on_bridge.holder().unwrap_or_default();
        // A host keeps its hardware address across power losses, because others have it in their neighbour tables.
        let [.., a, b] = host_number(name)?.to_be_bytes();
        let mac = if host.vm { format!("02:c0:7e:01:{a:02x}:{b:02x}") } else { mac(a, b) };
        let port = format!(
            "link add {name} type veth peer name eth0 address {mac} netns {pid}\n\
             link set {name} master br0 addrgenmode none up\n"
        );
        let card = if host.vm {
            format!(
                "link set lo up\nlink add br0 type bridge mcast_snooping 0\nlink set br0 addrgenmode none up\n\
                 link set eth0 master br0 addrgenmode none up\n\
                 tuntap add {GUEST_TAP} mode tap\nlink set {GUEST_TAP} master br0 addrgenmode none up\n\
                 tuntap add {CONTROL_TAP} mode tap\naddr add {LAB_IP} peer {} dev {CONTROL_TAP}\n\
                 link set {CONTROL_TAP} addrgenmode none up\n",
                GUEST_ADDR.ip()
            )
        } else {
            card_commands(host)
        };
        self.ip(&port).map_err(what())?;
        run_ip_batch(on_bridge.command("ip", None).map_err(what())?, &card).map_err(what())
    }

    /// Sets the host's port down: from now on no packet passes.
    pub(super) fn disconnect(&self, name: &str) -> Result<()> {
        self.change_port(name, &format!("link set {name} down\n"))
            .map_err(Error::context(format!("unplug host `{name}`")))
    }

    /// Removes the host's port, router and delay line.
    pub(super) fn remove_port(&self, name: &str) -> Result<()> {
        self.change_port(name, &format!("link del {name}\n"))
            .map_err(Error::context(format!("remove the port of host `{name}`")))?;
        self.cgroups.existing_child(name).kill_and_remove()
    }

    /// Runs a command on a port. A port that is missing is not an error: the kernel removes it some time after the
    /// host's end of the veth pair.
    fn change_port(&self, name: &str, command: &str) -> Result<()> {
        self.ip(command).or_else(|why| if self.has_device(name) { Err(why) } else { Ok(()) })
    }

    /// Whether the hub has a network device of that name.
    pub(super) fn has_device(&self, name: &str) -> bool {
        let hub = self.hub.holder().unwrap_or_default();
        let devices = std::fs::read_to_string(format!("/proc/{hub}/net/dev")).unwrap_or_default();
        devices.lines().any(|line| line.trim_start().starts_with(&format!("{name}:")))
    }

    /// Replaces all faults of the network by those in `state`, in one transaction.
    pub(super) fn apply_faults(&self, state: &State) -> Result<()> {
        let apply = || -> Result<()> {
            let mut nft = self.hub.command("nft", None)?;
            run_with_input(nft.args(["-f", "-"]), &faults::nft_rules(state))
        };
        apply().map_err(Error::context("set the faults of the lab's network"))
    }

    /// Limits what a host sends and what it receives to `mbit` Mbit/s each; `None` removes the limit.
    pub(super) fn limit_bandwidth(&self, name: &str, host: &Namespaces, mbit: Option<u32>) -> Result<()> {
        for (space, device) in [(&self.hub, name), (host, "eth0")] {
            let pace = || {
                let mut tc = space.command("tc", None)?;
                tc.args(["qdisc", "replace", "dev", device, "root"]).args(faults::qdisc_args(mbit));
                output_of(&mut tc).map(drop)
            };
            pace().map_err(Error::context(format!("limit the bandwidth of host `{name}`")))?;
        }
        Ok(())
    }

    pub(super) fn ip(&self, commands: &str) -> Result<()> {
        run_ip_batch(self.hub.command("ip", None)?, commands)
    }
}

/// The commands for ip(8) that set up the network card of a host, or the outer card of its router.
fn card_commands(host: &Host) -> String {
    let mut commands = String::from("link set lo up\n");
    if host.uplink != Uplink::Ipv6Only {
        commands.push_str(&format!("addr add {}/16 brd + dev eth0\n", host.addr));
    }
    commands.push_str("link set eth0 addrgenmode none up\n");
    if let Some(address) = host.ipv6() {
        // Without a link-local address, the kernel cannot confirm that a neighbour is still there.
        let [.., last] = address.segments();
        commands.push_str(&format!("addr add fe80::{last:x}/64 dev eth0 nodad\n"));
        commands.push_str(&format!("addr add {address}/64 dev eth0 nodad\n"));
    }
    commands
}

pub(super) fn run_ip_batch(mut ip: Command, commands: &str) -> Result<()> {
    run_with_input(ip.args(["-batch", "-"]), commands)
}

/// Runs a command with `text` as its stdin.
pub(super) fn run_with_input(command: &mut Command, text: &str) -> Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let failed = |why| Error::Missing(format!("cannot run {program}: {why}{INSTALL_HINT}"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(failed)?;
    if let Some(mut stdin) = child.stdin.take() {
        // A command that stops reading early reports the reason itself.
        let _ = stdin.write_all(text.as_bytes());
    }
    let output = child.wait_with_output().map_err(failed)?;
    if output.status.success() {
        return Ok(());
    }
    let said =
        format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    Err(Error::Failed { program, status: output.status, output: format!("{}\n(input: {text})", said.trim()) })
}
