//! Records an event when the network policy refuses a connection, or DNS rejects the queries of a task.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddrV4},
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use agent_core::{
    event::of_job,
    explain::refusals::{refusal_advice, refusal_text},
    network::{
        addresses::Holder,
        services::{ALL_PORTS, LocalServices, Peers, machines::Machines, policy::service_address},
    },
};
use agent_member::{handles::node_handle::NodeHandle, journal::Journal};
use host::ticks::tick;
use oci_network::Refusal;
use tokio::{sync::watch, task::spawn_blocking};
use wire::diagnosis::RefusedConnection;

use crate::runner::Containers;

/// It must be shorter than the five seconds for which the kernel remembers a refusal.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The minimum time between two reports of overloaded DNS.
const OVERLOAD_REPORT_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Reporter {
    pub(super) containers: Arc<Containers>,
    pub(super) node: NodeHandle,
    pub(super) journal: Journal,
    pub(super) services: watch::Receiver<LocalServices>,
    pub(super) peers: watch::Receiver<Arc<Peers>>,
    pub(super) responder_dir: PathBuf,
}

impl Reporter {
    /// Polls while the node has tasks. Returns when the node's loop has ended.
    pub(super) async fn run(mut self) {
        let mut reported = names::overloads(&self.responder_dir);
        let mut next_report = Instant::now();
        while self.services.wait_for(|local| !local.tasks.is_empty()).await.is_ok() {
            tick(POLL_INTERVAL).await;
            let containers = self.containers.clone();
            let dir = self.responder_dir.clone();
            let read = spawn_blocking(move || (containers.networks.refusals(), names::overloads(&dir)));
            let Ok((refusals, overloads)) = read.await else { continue };
            match refusals {
                Ok(refusals) if refusals.is_empty() => {}
                Ok(refusals) => self.report_refusals(&refusals).await,
                Err(error) => tracing::debug!("{error}"),
            }
            if overloads != reported && next_report <= Instant::now() {
                self.report_overloads(&reported, &overloads).await;
                reported = overloads;
                next_report = Instant::now() + OVERLOAD_REPORT_INTERVAL;
            }
        }
    }

    /// Looks up the tasks that have these addresses. A batch task may have ended already.
    async fn holders(&self, addresses: BTreeSet<Ipv4Addr>) -> BTreeMap<Ipv4Addr, Holder> {
        let found = self.node.read(move |core| {
            addresses
                .into_iter()
                .filter_map(|it| Some((it, core.address_book().holder(it)?.clone())))
                .collect()
        });
        found.await.unwrap_or_default()
    }

    async fn report_refusals(&self, refusals: &[Refusal]) {
        let holders = self.holders(refusals.iter().map(|refusal| refusal.client).collect()).await;
        let mut clients: BTreeMap<SocketAddrV4, Vec<&Holder>> = BTreeMap::new();
        for refusal in refusals {
            clients.entry(refusal.server).or_default().extend(holders.get(&refusal.client));
        }
        let local = self.services.borrow().clone();
        let peers = self.peers.borrow().clone();
        let machines = Machines::new(&peers);
        let range = self.containers.dns.service_range();
        let mut found = BTreeSet::new();
        for service in local.list.iter() {
            let shared = range.zip(service.address).map(|(range, number)| service_address(range, number));
            let addresses = local.members(service).filter_map(|member| member.address).chain(shared);
            let sockets = addresses.map(|address| SocketAddrV4::new(address, ALL_PORTS));
            let sockets = sockets.chain(machines.host_ports(&local, service));
            let refused = sockets.filter_map(|socket| clients.get(&socket)).flatten();
            found.extend(refused.filter(|client| !service.admits(&client.group)).map(|client| {
                RefusedConnection {
                    client: client.job.clone(),
                    group: (*client.group).clone(),
                    server: service.job.base(),
                }
            }));
        }
        found.retain(|refusal: &RefusedConnection| self.containers.network.add_refusal(refusal.clone()));
        let all = self.containers.network.refusals();
        for refusal in found {
            let server = local.list.get(&refusal.server).map(|service| &**service);
            let hint = refusal_advice(&refusal, server, &all);
            let text = format!("{}: {hint}", refusal_text(&refusal));
            self.journal.add(of_job("connection_refused", &refusal.client, text));
        }
    }

    /// Both maps have the number of rejected queries of each client since the responder's start.
    async fn report_overloads(&self, before: &BTreeMap<Ipv4Addr, u64>, now: &BTreeMap<Ipv4Addr, u64>) {
        let holders = self.holders(now.keys().copied().collect()).await;
        for (client, &total) in now.iter().filter(|(client, total)| before.get(client) != Some(total)) {
            // A lower total means that the responder has restarted.
            let count = before.get(client).and_then(|before| total.checked_sub(*before)).unwrap_or(total);
            let holder = holders.get(client);
            let who =
                holder.map_or("a task on the host network".into(), |it| format!("{}/{}", it.job, it.index));
            let text = format!(
                "DNS rejected {count} queries of {who} with SERVFAIL, because too many were open at once"
            );
            tracing::warn!("{text}");
            match holder {
                Some(holder) => self.journal.add(of_job("dns_overloaded", &holder.job, text)),
                None => self.journal.node("dns_overloaded", text),
            }
        }
    }
}
