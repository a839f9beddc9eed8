//! Lists the ready tasks of a job with their versions, for the proxy of domains and for names such as `v3.web`.

use std::{collections::BTreeMap, net::Ipv4Addr};

use model::ids::Version;
use wire::service::Service;

use super::{LocalServices, Peers};

/// A task that gets connections to its job's service address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backend {
    pub address: Ipv4Addr,
    pub version: Version,
    /// The ports on which the task listens, by the port of the service address.
    pub ports: BTreeMap<u16, u16>,
}

impl LocalServices {
    /// Returns the tasks to which this node routes the job's service address.
    pub fn backends(&self, service: &Service, peers: &Peers) -> Vec<Backend> {
        let mut all = Vec::new();
        for task in self.ready(service, peers) {
            let moved = service.moved_ports.iter().map(|(new, _)| new);
            let numbers = service.ports.values().flatten().chain(moved);
            let ports = numbers.filter_map(|&port| Some((port, task.socket_for(service, port)?.port())));
            all.push(Backend { address: task.address, version: task.version, ports: ports.collect() });
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::{
        OwnTask, Phase,
        fixtures::{PG, ip, local, own, peers, service},
    };

    #[test]
    fn leaving_tasks_and_those_on_dead_nodes_are_no_backends() {
        let listed = service(&[(1, 10), (2, 20), (3, 30)]);
        let version = Version { cell: 0, number: 2 };
        let leaving = OwnTask { phase: Phase::Leaving, ..own(10) };
        let successor = OwnTask { version, ports: [("pg".into(), 6000)].into(), ..own(11) };
        let expected = [
            Backend { address: ip(1, 11), version, ports: [(PG, 6000)].into() },
            Backend { address: ip(2, 20), version: Version::default(), ports: [(PG, PG)].into() },
        ];
        assert_eq!(local(&[leaving, successor], &listed).backends(&listed, &peers(&[3])), expected);
    }
}
