//! Finds out where a program listens if the port that its job names stays closed.

use std::{collections::BTreeSet, fs, net::IpAddr, time::Duration};

use model::task::symptom::{MAX_FOUND_PORTS, Symptom, SymptomKind};
use tokio::time::{Instant, sleep};

use crate::network::socket_table::{self, LISTENING, Socket};

/// A task that becomes ready within this time needs no explanation.
pub(crate) const EXPLANATION_DELAY: Duration = Duration::from_secs(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(30);
/// The maximum number of sockets that are read from each table.
const MAX_SOCKETS: usize = 256;

/// Calls `tell` repeatedly while the program listens [`elsewhere`], so that the node can decide when the program
/// is overdue, and once when that ends. It never returns.
pub(crate) async fn watch(
    expected: &[u16],
    pid: impl Fn() -> Option<i32>,
    tell: impl Fn(Option<Box<Symptom>>),
) {
    let begun = Instant::now();
    let mut was_elsewhere = false;
    loop {
        sleep((begun.elapsed() / 10).clamp(EXPLANATION_DELAY, MAX_POLL_INTERVAL)).await;
        let symptom = pid().and_then(|pid| elsewhere(pid, expected));
        if symptom.is_some() || was_elsewhere {
            was_elsewhere = symptom.is_some();
            tell(symptom);
        }
    }
}

/// Says where the container of `pid` listens, unless it listens on an expected port or not at all.
pub(crate) fn elsewhere(pid: i32, expected: &[u16]) -> Option<Box<Symptom>> {
    // In the node's network, the sockets may belong to any program.
    if fs::read_link(format!("/proc/{pid}/ns/net")).ok()? == fs::read_link("/proc/self/ns/net").ok()? {
        return None;
    }
    let mut listeners = Vec::new();
    for table in ["tcp", "tcp6"] {
        let sockets = socket_table::read(&format!("/proc/{pid}/net/{table}"));
        listeners.extend(sockets.take_while(|socket| socket.state == LISTENING).take(MAX_SOCKETS));
    }
    describe(&listeners, expected)
}

fn is_localhost(socket: &Socket) -> bool {
    match socket.address.to_canonical() {
        IpAddr::V4(address) => matches!(address.octets(), [127, 0, 0, _]),
        IpAddr::V6(address) => address.is_loopback(),
    }
}

fn describe(listeners: &[Socket], expected: &[u16]) -> Option<Box<Symptom>> {
    let reachable: BTreeSet<u16> =
        listeners.iter().filter(|it| !is_localhost(it)).map(|it| it.port).collect();
    if expected.iter().any(|port| reachable.contains(port)) {
        return None;
    }
    if let Some(local) = listeners.iter().find(|it| expected.contains(&it.port)) {
        return Some(only_localhost(local.port));
    }
    if reachable.is_empty() {
        return listeners.first().map(|local| only_localhost(local.port));
    }
    let found: Vec<u16> = reachable.into_iter().take(MAX_FOUND_PORTS).collect();
    Some(other_port(&found, *expected.first()?))
}

fn other_port(found: &[u16], expected: u16) -> Box<Symptom> {
    let numbers: Vec<String> = found.iter().map(ToString::to_string).collect();
    let cause = format!("the program listens on port {} instead of {expected}", numbers.join(" and "));
    Symptom::new(SymptomKind::OtherPort { found: found.to_vec(), expected }, &cause)
}

fn only_localhost(port: u16) -> Box<Symptom> {
    Symptom::new(SymptomKind::OnlyLocalhost, &format!("the program listens only on localhost:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_program_that_listens_elsewhere_is_described() {
        let described = |line: &str| {
            describe(socket_table::parse(line).filter(|it| it.state == LISTENING).as_slice(), &[80])
        };
        assert_eq!(described("0: 00000000:0BB8 00000000:0000 0A 0:0"), Some(other_port(&[3000], 80)));
        assert_eq!(described("0: 0100007F:0050 00000000:0000 0A 0:0"), Some(only_localhost(80)));
        assert_eq!(described("0: 00000000:0050 00000000:0000 0A 0:0"), None);
        assert_eq!(described("0: 0200000A:9C40 0300000A:1538 01 0:0"), None);
    }
}
