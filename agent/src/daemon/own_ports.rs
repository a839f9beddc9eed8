//! Reclaims the agent's ports from tasks. A task on the node's network can bind them while no agent is
//! running. The agent could then not start, so nobody could stop that task.

use std::{
    collections::BTreeSet,
    fs, io,
    net::{TcpListener, UdpSocket},
    path::PathBuf,
};

use agent_node::network::mesh;
use oci::cgroup::Tree;

use crate::config::Config;

/// Kills the runs that have one of the ports open. Returns a warning for each.
pub(super) fn take_back(config: &Config, tree: &Tree) -> Vec<String> {
    let is_held_by_mesh = mesh::held_address(&config.data) == Some(config.listen);
    let udp = (!is_held_by_mesh).then(|| ("udp", config.listen, UdpSocket::bind(config.listen).map(drop)));
    let tcp = config.http.listen.map(|addr| ("tcp", addr, TcpListener::bind(addr).map(drop)));
    let mut warnings = Vec::new();
    for (protocol, addr, bound) in udp.into_iter().chain(tcp) {
        if !bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse) {
            continue;
        }
        let sockets = sockets_on(protocol, addr.port());
        for (band, run) in tree.list() {
            let has_it =
                tree.placement(band, &run).processes().into_iter().any(|pid| has_open(pid, &sockets));
            if has_it && tree.kill(&run).is_ok() {
                warnings.push(format!(
                    "the run {run} was killed: it had opened the agent's port {addr} ({protocol})"
                ));
            }
        }
    }
    warnings
}

/// The sockets with this local port, as the links in `/proc/PID/fd` name them (proc_net(5)).
fn sockets_on(protocol: &str, port: u16) -> BTreeSet<PathBuf> {
    let table = |version| fs::read_to_string(format!("/proc/net/{protocol}{version}")).unwrap_or_default();
    let port = format!(":{port:04X}");
    let socket = |line: &str| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let local = fields.get(1)?;
        let inode = fields.get(9)?;
        local.ends_with(&port).then(|| PathBuf::from(format!("socket:[{inode}]")))
    };
    (table("") + &table("6")).lines().filter_map(socket).collect()
}

fn has_open(pid: i32, sockets: &BTreeSet<PathBuf>) -> bool {
    let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    files.any(|file| fs::read_link(file.path()).is_ok_and(|target| sockets.contains(&target)))
}
