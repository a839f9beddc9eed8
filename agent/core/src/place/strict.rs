//! The leases of strict singletons (PROTOCOL singleton-lease, lease-in-ledger, one-run-per-token, lease-end,
//! unheard-nodes). The ledger says which copy has the lease of an index; the placer renews it, decides when
//! it has ended, and proposes the next one.

use std::collections::BTreeMap;

use ledger::{Command, Holder, IndexName, Lease, LeaseChanges, Leases};
use model::{
    ids::{NodeId, TaskKey, base_name},
    job::timing::Overlap,
    task::Report,
    time::Now,
};
use placement::{
    intent::Verdict,
    view::{NodeStatus, NodeView},
};
use wire::{LeaseRequest, PlacerCommand, SessionId};

use super::{Active, PlacerAction};

/// An entry that is not applied within this time is proposed again.
const PROPOSAL_RETRY_INTERVAL_MS: u64 = 1_000;

/// Returns how long to wait before a lease has certainly expired, allowing for 1% clock drift (W in
/// PROTOCOL singleton-lease).
fn wait_ms(lease_ms: u64) -> u64 {
    lease_ms.saturating_mul(101).div_ceil(99)
}

#[derive(Debug, Default)]
pub(super) struct Singletons {
    /// The leases of the ledger that was read last.
    known: Leases,
    held: BTreeMap<IndexName, Held>,
    /// The newest unanswered request of each copy.
    requests: BTreeMap<(NodeId, TaskKey), (SessionId, LeaseRequest)>,
    /// When to retry the proposal. Set only while one is in flight.
    again_ms: Option<u64>,
}

#[derive(Debug)]
struct Held {
    lease: Lease,
    /// The monotonic time by which the holder's processes are dead unless the lease is renewed. `None` once
    /// the lease has ended, after which it is never renewed.
    ends_ms: Option<u64>,
}

impl Singletons {
    /// Notes a request, if it is about a copy that the node has reported.
    pub(super) fn ask(&mut self, id: NodeId, node: &NodeView, session: SessionId, request: LeaseRequest) {
        if node.tasks.contains_key(&request.key) {
            self.requests.insert((id, request.key), (session, request));
        }
    }

    /// Monotonic time of the next step without an event.
    pub(super) fn due(&self) -> Option<u64> {
        self.held.values().filter_map(|held| held.ends_ms).chain(self.again_ms).min()
    }
}

/// The node's report of the holder, unless that has ended.
fn copy_of<'a>(node: &'a NodeView, holder: &Holder) -> Option<&'a Report> {
    node.tasks.get(&holder.key).filter(|copy| copy.generation == holder.generation && !copy.state.is_final())
}

impl Active {
    /// Reads new leases, and notes which have ended. Returns whether a new plan is needed.
    pub(super) fn update_leases(&mut self, now: Now) -> bool {
        self.read_leases(now);
        let mut ended = Vec::new();
        for held in self.singletons.held.values_mut() {
            let holder = &held.lease.holder;
            let node = self.view.nodes.get(&holder.node).filter(|node| node.status == NodeStatus::Live);
            let has_left = node.is_some_and(|node| copy_of(node, holder).is_none());
            if held.ends_ms.take_if(|at| has_left || *at <= now.mono_ms).is_some() {
                ended.push(holder.clone());
            }
        }
        for holder in &ended {
            self.view.leases.remove(&holder.index());
            self.drop_silent_copy(holder, now);
        }
        !ended.is_empty()
    }

    /// Loads the leases from the ledger. A previous placer may have renewed a lease just now, so each newly
    /// seen lease gets the full wait.
    fn read_leases(&mut self, now: Now) {
        let singletons = &mut self.singletons;
        if singletons.known == self.ledger.leases {
            return;
        }
        singletons.known = self.ledger.leases.clone();
        singletons.again_ms = None;
        let mut before = std::mem::take(&mut singletons.held);
        self.view.leases.clear();
        for (index, lease) in singletons.known.iter() {
            let held = before.remove(index).filter(|held| held.lease == *lease).unwrap_or_else(|| Held {
                lease: lease.clone(),
                ends_ms: Some(now.mono_ms.saturating_add(wait_ms(lease.holder.lease_ms))),
            });
            self.view.leases.extend(held.ends_ms.map(|_| (index.clone(), lease.holder.clone())));
            singletons.held.insert(index.clone(), held);
        }
    }

    /// Drops a copy that has stopped renewing its lease, so that it is replaced even though
    /// its node is not gone (PROTOCOL lease-end). The session is evidently broken and is closed. The next one
    /// will report the node's real state.
    fn drop_silent_copy(&mut self, holder: &Holder, now: Now) {
        let id = holder.node;
        let Some(node) = self.view.nodes.get_mut(&id).filter(|node| node.status != NodeStatus::Gone) else {
            return;
        };
        // A copy that still waits for our answer is not silent.
        let request = self.singletons.requests.get(&(id, holder.key));
        let is_waiting = request.is_some_and(|(_, request)| !request.is_renewal);
        if is_waiting || copy_of(node, holder).is_none() {
            return;
        }
        self.last.save(id, node, holder.key);
        node.remove_task(holder.key);
        self.node_changed(id);
        self.close_session(id, now);
    }

    /// Grants the requests of current holders, and proposes leases for the other copies that may start.
    pub(super) fn grant_leases(&mut self, now: Now) {
        let mut granted = Vec::new();
        for ((id, key), (session, request)) in std::mem::take(&mut self.singletons.requests) {
            let Some(holder) = self.asking_copy(id, session, &request) else { continue };
            if !request.is_renewal && self.waits_for_other_run(&holder) {
                self.singletons.requests.insert((id, key), (session, request));
                continue;
            }
            let held = self.singletons.held.get_mut(&holder.index()).filter(|held| held.ends_ms.is_some());
            let is_free = held.is_none();
            if let Some(held) = held.filter(|held| held.lease.holder == holder) {
                held.ends_ms = Some(now.mono_ms.saturating_add(wait_ms(holder.lease_ms)));
                let LeaseRequest { generation, asked_ms, .. } = request;
                let token = held.lease.token;
                self.send(id, PlacerCommand::Lease { key, generation, token, asked_ms });
            } else if !request.is_renewal {
                self.singletons.requests.insert((id, key), (session, request));
                granted.extend((is_free && self.may_start(&holder)).then_some(holder));
            }
        }
        let singletons = &mut self.singletons;
        singletons.again_ms.take_if(|at| *at <= now.mono_ms);
        let ended = singletons.held.values().filter(|held| held.ends_ms.is_none());
        let ended: Vec<Lease> = ended.map(|held| held.lease.clone()).collect();
        if singletons.again_ms.is_none() && !(ended.is_empty() && granted.is_empty()) {
            singletons.again_ms = Some(now.mono_ms + PROPOSAL_RETRY_INTERVAL_MS);
            let changes = LeaseChanges { placer: self.activation, ended, granted };
            self.out.push(PlacerAction::Propose(Command::Leases(changes)));
        }
    }

    /// Returns the copy that is requesting a lease. Returns `None` if the request is stale or the copy
    /// predates a recovery, which no lease outlasts (PROTOCOL unheard-nodes).
    fn asking_copy(&self, id: NodeId, session: SessionId, request: &LeaseRequest) -> Option<Holder> {
        let LeaseRequest { key, generation, lease_ms, .. } = *request;
        let node = self.view.nodes.get(&id)?;
        let holder = Holder { job: node.tasks.get(&key)?.job.clone(), key, generation, node: id, lease_ms };
        let is_current =
            self.links.get(&id)?.session == Some(session) && generation.cell == self.activation.cell;
        (is_current && copy_of(node, &holder).is_some()).then_some(holder)
    }

    /// Whether a copy must wait until the lease of another run of its schedule has left the ledger
    /// (PROTOCOL lease-in-ledger).
    ///
    /// Two proposals in flight can give leases to two runs. The run with the earlier lease then goes first.
    fn waits_for_other_run(&self, holder: &Holder) -> bool {
        let base = holder.job.base();
        let schedule = self.intent.jobs.get(&base).and_then(|job| job.schedule());
        if schedule.is_some_and(|schedule| schedule.overlap == Overlap::Allow) {
            return false;
        }
        let held = &self.singletons.held;
        let own = held.get(&holder.index()).filter(|own| own.lease.holder == *holder);
        let own_token = own.map_or(u64::MAX, |own| own.lease.token);
        // The two ranges skip the job's own leases, of which there may be thousands.
        let before = held.range((base.clone(), 0)..(holder.job.clone(), 0));
        let after = held.range((holder.job.clone(), u32::MAX)..(base.runs().end, 0));
        before.chain(after).any(|((job, _), other)| {
            base_name(&job.name) == base.name && (other.lease.token, job) < (own_token, &holder.job)
        })
    }

    fn may_start(&self, holder: &Holder) -> bool {
        let stays = |node: &NodeView| copy_of(node, holder).is_some_and(|copy| !node.is_leaving(copy));
        self.intent.unheard.is_empty()
            && self.intent.verdict(holder.key) == Verdict::Wanted
            && self.view.nodes.get(&holder.node).is_some_and(stays)
    }
}
