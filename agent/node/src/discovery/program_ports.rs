//! Remembers the ports on which the node's own programs have listened.
//!
//! Such a port is free while its program restarts. A tenant who published it then would get the program's clients.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, BufRead, BufReader},
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
    time::Duration,
};

use model::job::stack::Published;
use serde::{Deserialize, Serialize};
use tokio::{task::spawn_blocking, time::Instant};

use super::stored;
use crate::network::socket_table::{self, LISTENING, Socket, UDP_UNCONNECTED};

const FILE: &str = "program-ports.json";
const SCAN_INTERVAL: Duration = Duration::from_secs(60);
const MAX_LISTENERS: usize = 4_096;
/// By default, the kernel assigns random ports from here upwards. Programs rarely use such a port twice.
const MIN_RANDOM_PORT: u16 = 32_768;

/// A socket that IPv4 clients can reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Listener {
    pub(super) port: u16,
    pub(super) udp: bool,
    /// `None` stands for all addresses.
    pub(super) address: Option<Ipv4Addr>,
}

impl Listener {
    fn overlaps(&self, published: &Published) -> bool {
        self.port == published.port
            && self.udp == published.udp
            && (self.address.is_none() || published.address.is_none() || self.address == published.address)
    }
}

pub(super) struct ProgramPorts {
    path: PathBuf,
    /// The ports that an admin has released for tenants.
    released: Vec<u16>,
    seen: BTreeSet<Listener>,
    is_saved: bool,
    /// The ports that tenants wanted at the last scan.
    wanted: BTreeSet<Published>,
    /// The ports among `wanted` that belong to programs.
    pub(super) withheld: BTreeSet<Published>,
    pub(super) next_scan: Instant,
}

impl ProgramPorts {
    /// Reads what earlier agents have seen, except for the `released` ports.
    pub(super) fn load(dir: &Path, released: Vec<u16>, warn: impl Fn(String)) -> ProgramPorts {
        let path = dir.join(FILE);
        let mut seen = read(&path).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                warn(format!(
                    "cannot read {FILE}, so tenants can publish the ports of stopped programs: {error}; start those programs"
                ));
            }
            BTreeSet::new()
        });
        seen.retain(|listener| !released.contains(&listener.port));
        ProgramPorts {
            path,
            released,
            seen,
            is_saved: false,
            wanted: BTreeSet::new(),
            withheld: BTreeSet::new(),
            next_scan: Instant::now(),
        }
    }

    /// Whether it is time for a scan, or tenants want other ports than at the last scan.
    pub(super) fn is_due(&self, wanted: &BTreeSet<Published>) -> bool {
        self.next_scan <= Instant::now() || *wanted != self.wanted
    }

    /// Remembers the node's current listeners, and updates `withheld`. `is_of_job` identifies the sockets of jobs.
    ///
    /// # Errors
    /// Fails if a listener could not be remembered. `withheld` still covers those that are known.
    pub(super) async fn scan(
        &mut self,
        wanted: BTreeSet<Published>,
        is_of_job: impl Fn(&Listener) -> bool,
    ) -> io::Result<()> {
        self.next_scan = Instant::now() + SCAN_INTERVAL;
        let scanned = spawn_blocking(read_listeners).await.unwrap_or_else(|error| Err(error.into()));
        let mut listeners: Vec<Listener> = scanned.iter().flatten().copied().collect();
        listeners.retain(|listener| !is_of_job(listener));
        self.remember(&listeners, wanted);
        if !self.is_saved {
            let path = self.path.clone();
            let seen = self.seen.clone();
            spawn_blocking(move || write(&path, &seen)).await??;
            self.is_saved = true;
        }
        if self.seen.len() >= MAX_LISTENERS {
            return Err(io::Error::other(format!(
                "the list is full ({MAX_LISTENERS} ports); delete {} and restart the agent",
                self.path.display()
            )));
        }
        scanned.map(drop)
    }

    fn remember(&mut self, listeners: &[Listener], wanted: BTreeSet<Published>) {
        for listener in listeners {
            let matters =
                listener.port < MIN_RANDOM_PORT || wanted.iter().any(|port| listener.overlaps(port));
            if !matters || self.released.contains(&listener.port) || self.seen.len() >= MAX_LISTENERS {
                continue;
            }
            if self.seen.insert(*listener) {
                self.is_saved = false;
            }
        }
        let is_of_program = |port: &Published| self.seen.iter().any(|listener| listener.overlaps(port));
        self.withheld = wanted.iter().copied().filter(is_of_program).collect();
        self.wanted = wanted;
    }
}

fn read(path: &Path) -> io::Result<BTreeSet<Listener>> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}

fn write(path: &Path, seen: &BTreeSet<Listener>) -> io::Result<()> {
    stored::replace(path, &serde_json::to_vec(seen)?)
}

/// Reads the listeners of the node's network namespace (proc_net(5)).
fn read_listeners() -> io::Result<Vec<Listener>> {
    let mut listeners = Vec::new();
    for table in ["tcp", "tcp6", "udp", "udp6"] {
        match File::open(format!("/proc/net/{table}")) {
            Ok(file) => listeners.extend(parse_table(BufReader::new(file), table.starts_with("udp"))?),
            // A kernel without IPv6 lacks two of the tables.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(listeners)
}

fn parse_table(table: impl BufRead, udp: bool) -> io::Result<Vec<Listener>> {
    let listening = if udp { UDP_UNCONNECTED } else { LISTENING };
    let mut listeners = Vec::new();
    for line in table.lines() {
        let Some(socket) = socket_table::parse(&line?) else { continue };
        if socket.state == listening {
            listeners.extend(ipv4_listener(&socket, udp));
        } else if !udp {
            // The kernel lists TCP listeners first, and a busy node has very many connections.
            break;
        }
    }
    Ok(listeners)
}

/// Returns `None` for a socket that only IPv6 clients can reach.
fn ipv4_listener(socket: &Socket, udp: bool) -> Option<Listener> {
    let address = match socket.address {
        address if address.is_unspecified() => None,
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(address) => Some(address.to_ipv4_mapped()?),
    };
    Some(Listener { port: socket.port, udp, address })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const DATABASE: Listener = Listener { port: 5432, udp: false, address: Some(Ipv4Addr::LOCALHOST) };

    fn ports(texts: &[&str]) -> BTreeSet<Published> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn load(dir: &Path, released: &[u16]) -> ProgramPorts {
        ProgramPorts::load(dir, released.to_vec(), |warning| panic!("{warning}"))
    }

    #[test]
    fn the_port_of_a_stopped_program_is_withheld_after_a_restart_until_it_is_released() {
        let dir = tempfile::tempdir().unwrap();
        let mut first = load(dir.path(), &[]);
        first.remember(&[DATABASE], ports(&[]));
        write(&first.path, &first.seen).unwrap();
        let stored = fs::read_to_string(&first.path).unwrap();
        assert_eq!(stored, r#"[{"port":5432,"udp":false,"address":"127.0.0.1"}]"#);

        let wanted = ports(&["5432:80", "127.0.0.1:5432:80", "10.0.0.1:5432:80", "5432:80/udp", "5433:80"]);
        let mut restarted = load(dir.path(), &[]);
        restarted.remember(&[], wanted.clone());
        assert_eq!(restarted.withheld, ports(&["5432:80", "127.0.0.1:5432:80"]));

        let mut released = load(dir.path(), &[5432]);
        released.remember(&[DATABASE], wanted);
        assert!(released.withheld.is_empty());
    }

    #[test]
    fn a_high_port_is_remembered_only_if_a_tenant_asks_for_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut programs = load(dir.path(), &[]);
        let listeners = [40_000, 50_051].map(|port| Listener { port, ..DATABASE });
        programs.remember(&listeners, ports(&["50051:80"]));
        programs.remember(&[], ports(&["40000:80", "50051:80"]));
        assert_eq!(programs.withheld, ports(&["50051:80"]));
    }

    #[test]
    fn only_sockets_that_ipv4_clients_can_reach_count_as_listeners() {
        let table = "sl local_address rem_address st
            0: 0100007F:1538 0:0 0A 0:0
            1: 0000000000000000FFFF00000100007F:1538 0:0 0A 0:0
            2: 00000000000000000000000001000000:1538 0:0 0A 0:0
            3: 00000000000000000000000000000000:1538 0:0 0A 0:0
            4: 0100007F:1539 0100007F:1538 01 0:0";
        let listeners = parse_table(table.as_bytes(), false).unwrap();
        assert_eq!(listeners, [DATABASE, DATABASE, Listener { address: None, ..DATABASE }]);
    }
}
