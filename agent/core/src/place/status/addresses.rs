//! The addresses at which clients reach a job.

use std::net::{Ipv4Addr, SocketAddrV4};

use model::job::{Job, Template, stack::Published};
use placement::view::NodeStatus;

use crate::place::Active;

/// Compose files do not name their ports, so the protocol is inferred from these customary numbers.
const HTTP_PORTS: [u16; 7] = [80, 3000, 5000, 8000, 8080, 8081, 8888];
const HTTPS_PORTS: [u16; 2] = [443, 8443];

impl Active {
    /// Returns the URLs of a job's domains, followed by those of its published ports. Domains need a public node.
    pub(crate) fn urls(&self, job: &Job, published: &[Published]) -> Vec<String> {
        let has_proxy = || self.view.nodes.values().any(|node| node.may_be_public());
        let domains = job
            .domain
            .iter()
            .filter(|route| route.redirect.is_none() && has_proxy())
            .map(|route| route.url());
        let ports = published.iter().filter_map(|port| {
            let address = port.address.or_else(|| self.live_address())?;
            Some(format!("{}://{address}:{}", scheme(port, &job.task), port.port))
        });
        domains.chain(ports).collect()
    }

    /// Returns the address of a live node. Any full node will do, because each one forwards all published ports.
    /// An open node is preferred, because the address of a closed one only works in its own network.
    fn live_address(&self) -> Option<Ipv4Addr> {
        let find = |is_closed: bool| {
            self.view
                .nodes
                .iter()
                .filter(|(id, node)| node.status == NodeStatus::Live && !self.ledger.is_worker(**id))
                .filter(|(id, _)| self.ledger.is_closed(**id) == is_closed)
                .find_map(|(_, node)| node.info.as_ref()?.addr.parse::<SocketAddrV4>().ok())
        };
        find(false).or_else(|| find(true)).map(|address| *address.ip())
    }
}

/// Returns `NAME:PORT` for each port of the job that has a number.
pub(crate) fn cell_addresses(job: &Job) -> Vec<String> {
    let mut ports: Vec<u16> = job.task.service_ports.values().copied().collect();
    ports.sort_unstable();
    ports.into_iter().map(|port| format!("{}:{port}", job.name)).collect()
}

fn scheme(port: &Published, task: &Template) -> &'static str {
    let is_named = |name: &str| task.service_ports.get(name) == Some(&port.target);
    if port.udp {
        "udp"
    } else if is_named("https") || HTTPS_PORTS.contains(&port.target) {
        "https"
    } else if is_named("http") || HTTP_PORTS.contains(&port.target) {
        "http"
    } else {
        "tcp"
    }
}
