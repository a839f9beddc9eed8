//! Three real agents on the hosts of a lab.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    net::Ipv4Addr,
    path::PathBuf,
    process::Command,
    time::Duration,
};

use api::documents::{job::JobSummary, node::Node};
use gossip::{peer::Peer, token::Token};
use model::ids::NodeId;
use nix::{
    sched::{CloneFlags, setns},
    unistd::getpgrp,
};
use serde::de::DeserializeOwned;
use test_vms::{
    binary,
    lab::{Lab, LabConfig},
    usage::{private_mib, process_cpu},
};
use tokio::signal::unix::{SignalKind, signal};

use crate::{Members, node};

const HOSTS: [&str; 3] = ["h1", "h2", "h3"];
/// The /16 network of the simulated nodes. It is routed, because the kernel's neighbour table holds only 1,024 addresses.
pub(super) const NODE_NETWORK: Ipv4Addr = Ipv4Addr::new(10, 78, 0, 0);
/// The address of the lab's bridge, which is the gateway to the simulated nodes.
const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 77, 255, 254);

/// The lab, which is removed on drop and on a signal.
pub(super) struct Voters(Lab);

impl Voters {
    /// Forms the cell, and moves the calling thread into the network namespace of the lab's bridge.
    pub(super) fn start() -> Voters {
        // If covey-bench kills this process, it removes the lab of this name.
        let name = format!("bench-{}", getpgrp());
        remove_on_signal(&name);
        let voters = Voters(Lab::create(&LabConfig::new(&name, 3, binary::covey().unwrap())).unwrap());
        let lab = &voters.0;
        let namespace = File::open(format!("/proc/{}/ns/net", lab.bridge_pid().unwrap())).unwrap();
        setns(namespace, CloneFlags::CLONE_NEWNET).unwrap();
        run(Command::new("ip"), &format!("addr add {GATEWAY}/16 dev br0"));
        run(Command::new("ip"), &format!("route add local {NODE_NETWORK}/16 dev lo"));
        for host in HOSTS {
            run(lab.exec(host, "ip").unwrap(), &format!("route add {NODE_NETWORK}/16 via {GATEWAY}"));
        }
        lab.form_cell().unwrap();
        voters
    }

    pub(super) fn token(&self, uses: usize) -> Token {
        self.0.create_token(HOSTS[0], uses).unwrap().parse().unwrap()
    }

    pub(super) fn nodes(&self) -> BTreeMap<NodeId, Node> {
        self.list::<Node>("nodes").into_iter().map(|node| (node.id, node)).collect()
    }

    pub(super) fn jobs(&self) -> Vec<JobSummary> {
        self.list("jobs")
    }

    fn list<T: DeserializeOwned>(&self, command: &str) -> Vec<T> {
        serde_json::from_value(self.0.json(HOSTS[0], &[command]).unwrap()["items"].take()).unwrap()
    }

    pub(super) fn placer(&self) -> NodeId {
        self.nodes().values().find(|node| node.placer).expect("the cell has a placer").id
    }

    /// The voters' identities in the membership. Each agent has started once, so its epoch is 1.
    pub(super) fn peers(&self) -> Members {
        let peer = |node: Node| (node.id, Peer::new(node.id, node.addr.unwrap().parse().unwrap(), 1));
        self.nodes().into_values().filter(|node| node.voter).map(peer).collect()
    }

    pub(super) fn sockets(&self) -> Vec<PathBuf> {
        let socket = |host| format!("/proc/{}/root/run/covey/agent.sock", self.0.holder_pid(host).unwrap());
        HOSTS.into_iter().map(socket).map(PathBuf::from).collect()
    }

    pub(super) fn cpu(&self) -> Duration {
        self.processes().map(|pid| process_cpu(pid).unwrap()).sum()
    }

    pub(super) fn memory_mib(&self) -> f64 {
        self.processes().map(|pid| private_mib(pid).unwrap()).sum()
    }

    /// The agents and their helpers: all processes on the hosts, except those of the lab itself.
    fn processes(&self) -> impl Iterator<Item = u32> {
        let is_coveys = |pid: &u32| {
            let name = fs::read_to_string(format!("/proc/{pid}/comm"));
            name.is_ok_and(|name| !matches!(name.trim(), "covey-lab" | "sleep"))
        };
        let all = HOSTS.into_iter().flat_map(|host| self.0.processes(host).unwrap());
        all.map(i32::unsigned_abs).filter(is_coveys)
    }
}

impl Drop for Voters {
    fn drop(&mut self) {
        remove(self.0.name());
    }
}

fn remove(lab: &str) {
    if let Err(error) = Lab::down(lab) {
        eprintln!("{error}; remove it with `covey-lab --name {lab} down`");
    }
}

fn remove_on_signal(lab: &str) {
    let thread = node::thread();
    let _runtime = thread.enter();
    for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
        let mut signals = signal(kind).unwrap();
        let lab = lab.to_owned();
        thread.spawn(async move {
            signals.recv().await;
            remove(&lab);
            std::process::exit(1);
        });
    }
}

fn run(mut command: Command, arguments: &str) {
    assert!(command.args(arguments.split(' ')).status().unwrap().success(), "{command:?} failed");
}
