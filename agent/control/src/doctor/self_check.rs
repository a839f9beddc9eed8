//! Periodically runs the checks of `covey cell doctor` on this node. The findings are included in the node's
//! reports to the placer, so that `covey why` does not have to query every node.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use agent_core::{event::Event, explain::doctor::SelfCheck};
use agent_node::discovery::health::FirewallWatch;
use host::clock;
use model::ids::NodeId;
use tokio::time::{Instant, timeout};

use super::Examiner;
use crate::doctor;

/// How often to check for other firewalls while none blocks tasks and nftables shows no change. The interval is
/// long because the check runs external commands.
const FIREWALL_INTERVAL: Duration = Duration::from_secs(900);

/// Runs the checks in a loop. Never returns.
pub(crate) async fn run(examiner: Arc<Examiner>) {
    let cell = &examiner.cell;
    let mut check = SelfCheck::default();
    let mut firewalls = Vec::new();
    let mut firewalls_due = Instant::now();
    let mut firewall_watch = FirewallWatch::start().await;
    let mut examined = examiner.examined.subscribe();
    let mut is_clock_off = cell.is_clock_off.subscribe();
    let is_alive = |node: &NodeId| cell.peers.is_alive(*node);
    let with_name = |node: NodeId| (node, cell.name(node));
    loop {
        // The result of `covey cell doctor` is used at once, so that both commands agree.
        let changed = tokio::select! {
            changed = timeout(Duration::from_millis(check.pause_ms()), examined.changed()) => changed.ok(),
            () = examiner.journal.next_tenant_limit() => None,
            Ok(()) = is_clock_off.changed() => None,
            () = firewall_watch.changed() => {
                firewalls_due = Instant::now();
                None
            }
        };
        let by_doctor = changed.and_then(|_| examined.borrow_and_update().clone());
        let others = doctor::next_nodes(&examiner.cell);
        let diagnosis = match by_doctor {
            Some(diagnosis) => diagnosis,
            None => {
                let neighbours: Vec<_> =
                    others.iter().copied().filter(is_alive).take(doctor::MAX_PINGED_NODES).collect();
                let known = (firewalls.is_empty() && Instant::now() < firewalls_due).then_some(firewalls);
                if known.is_none() {
                    firewalls_due = Instant::now() + FIREWALL_INTERVAL;
                }
                doctor::examine_with(&examiner, check.peers(&neighbours), known).await
            }
        };
        firewalls = diagnosis.services.as_ref().map(|found| found.firewalls.clone()).unwrap_or_default();
        let alive = diagnosis.peers.iter().map(|peer| peer.node).filter(is_alive).map(with_name).collect();
        // A node with a clock conflict cannot send reports, so the placer's node reports the conflict for it.
        let conflicts =
            others.into_iter().filter(|node| diagnosis.is_placer && cell.peers.has_clock_conflict(*node));
        let conflicts: BTreeMap<_, _> = conflicts.map(with_name).collect();
        check.note_paths(&diagnosis, &cell.state());
        if let Some(findings) = check.judge(diagnosis, alive, &conflicts, clock::now().wall_ms) {
            examiner.node.tell(Event::FindingsChanged(findings));
        }
    }
}
