//! Runs the checks of `covey doctor` on this node from time to time. The findings go to the placer with the node's reports, so that
//! `covey why` has them without asking all nodes.

use std::{sync::Arc, time::Duration};

use agent_core::{doctor::own_findings, event::Event};
use host::clock;
use placement::node::NodeFinding;
use tokio::time::{Instant, timeout};

use super::{Services, doctor};

const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// After the agent's start, and while there are findings.
const RECHECK_INTERVAL: Duration = Duration::from_secs(15);
/// The check of other firewalls runs their commands.
const FIREWALL_INTERVAL: Duration = Duration::from_secs(900);
/// Two other clocks show whether this one is wrong.
const PINGED_NODES: usize = 2;

/// Never returns.
pub(crate) async fn run(services: Arc<Services>) {
    let cell = &services.cell;
    let mut findings: Vec<NodeFinding> = Vec::new();
    let (mut firewalls, mut firewalls_due, mut pause) = (Vec::new(), Instant::now(), RECHECK_INTERVAL);
    let mut examined = services.examined.subscribe();
    loop {
        // The result of `covey doctor` is used at once, so that both commands agree.
        let by_doctor =
            timeout(pause, examined.changed()).await.ok().and_then(|_| examined.borrow_and_update().clone());
        let diagnosis = match by_doctor {
            Some(diagnosis) => diagnosis,
            None => {
                let next =
                    doctor::next_nodes(&services).into_iter().filter(|node| cell.peers.is_alive(*node));
                let peers = next.take(PINGED_NODES).chain(findings.iter().filter_map(|finding| finding.peer));
                let known = (Instant::now() < firewalls_due).then_some(firewalls);
                if known.is_none() {
                    firewalls_due = Instant::now() + FIREWALL_INTERVAL;
                }
                doctor::examine_with(&services, peers.collect(), known).await
            }
        };
        firewalls = diagnosis.services.as_ref().map(|found| found.firewalls.clone()).unwrap_or_default();
        let peers = diagnosis.peers.iter().map(|peer| peer.node).filter(|node| cell.peers.is_alive(*node));
        let peers = peers.map(|node| (node, cell.name(node))).collect();
        let found = own_findings(diagnosis, peers, &findings, clock::now().wall_ms);
        if found != findings {
            services.node.tell(Event::FindingsChanged(found.clone()));
        }
        pause = if found.is_empty() { CHECK_INTERVAL } else { RECHECK_INTERVAL };
        findings = found;
    }
}
