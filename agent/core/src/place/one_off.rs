//! Sends a one-off command to at most one node, and fails its job if the task leaves that node without a result
//! (PROTOCOL at-most-once). The planner treats the task like any other, and this stage holds its offers back.

use std::collections::{BTreeMap, BTreeSet};

use ledger::{Command, JobRecord, OneOffStep};
use model::{
    ids::{JobKey, NodeId, TaskKey, Uid},
    time::Now,
};
use placement::view::NodeStatus;
use wire::{Offer, SessionId};

use super::{Active, PlacerAction};

/// A proposal that has had no effect is repeated after this time.
const RETRY_INTERVAL_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct OneOffs {
    /// The active jobs that a placer has claimed.
    claimed: BTreeSet<JobKey>,
    /// The jobs whose task this placer has sent to a node that has not refused it.
    sent: BTreeSet<Uid>,
    held: BTreeMap<Uid, HeldOffer>,
    proposed: BTreeMap<Uid, OneOffStep>,
    /// When the proposals are repeated, in monotonic time.
    pub(super) due_ms: Option<u64>,
}

#[derive(Debug)]
struct HeldOffer {
    node: NodeId,
    session: Option<SessionId>,
    offer: Box<Offer>,
}

impl OneOffs {
    /// The node has not started the task, so another one may get it.
    pub(super) fn refused(&mut self, task: TaskKey) {
        self.sent.remove(&task.uid);
    }

    pub(super) fn job_changed(&mut self, job: &JobKey, old: Option<&JobRecord>, new: Option<&JobRecord>) {
        let active = new.filter(|record| record.claimed_by.is_some() && !record.is_ended());
        if active.is_some() {
            self.claimed.insert(job.clone());
        } else {
            self.claimed.remove(job);
        }
        if let Some(old) = old.filter(|old| active.is_none_or(|new| new.uid != old.uid)) {
            self.sent.remove(&old.uid);
        }
    }
}

impl Active {
    /// Sends an offer, unless it is for a one-off command, which `review_one_offs` sends once the ledger allows it.
    pub(super) fn offer_once(&mut self, node: NodeId, mut offer: Box<Offer>) {
        let record = self.ledger.jobs.get(&offer.spec.job);
        if !self.ledger.has_operations() || !record.is_some_and(|record| record.runs_at_most_once()) {
            return self.send_or_hold(node, offer);
        }
        offer.spec.at_most_once = true;
        let session = self.links.get(&node).and_then(|link| link.session);
        self.one_offs.held.insert(offer.key.uid, HeldOffer { node, session, offer });
    }

    /// Sends or withdraws the held offers that the ledger has decided on. Returns whether a new plan is needed.
    pub(super) fn release_one_offs(&mut self) -> bool {
        let mut has_withdrawn = false;
        for (uid, held) in std::mem::take(&mut self.one_offs.held) {
            let ledger = self.ledger.clone();
            let record = ledger.job_by_uid(uid).map(|(_, record)| record);
            let desired = record.filter(|record| record.desired_indexes().next().is_some());
            // After a new session, the node's first report shows that it does not have the task.
            if self.links.get(&held.node).and_then(|link| link.session) != held.session {
                continue;
            }
            match desired {
                None => {
                    self.withdraw_unsent(held.node, &held.offer);
                    has_withdrawn = true;
                }
                Some(record) if record.claimed_by.is_some() && !self.may_have_run(record) => {
                    self.one_offs.sent.insert(uid);
                    self.send_or_hold(held.node, held.offer);
                }
                Some(_) => _ = self.one_offs.held.insert(uid, held),
            }
        }
        has_withdrawn
    }

    fn may_have_run(&self, record: &JobRecord) -> bool {
        record.claimed_by.is_some_and(|by| by != self.activation || self.one_offs.sent.contains(&record.uid))
    }

    /// Claims the jobs of new offers, and fails those that have lost their task.
    pub(super) fn review_one_offs(&mut self, now: Now, has_news: bool) {
        if self.one_offs.due_ms.take_if(|due_ms| *due_ms <= now.mono_ms).is_some() {
            self.one_offs.proposed.clear();
        } else if !has_news {
            return;
        }
        // A job whose task a node has refused is claimed already.
        self.release_one_offs();
        let ledger = self.ledger.clone();
        let unclaimed = self.one_offs.held.keys().filter_map(|uid| ledger.job_by_uid(*uid));
        let mut steps: Vec<(Uid, OneOffStep)> = unclaimed
            .filter(|(_, record)| record.claimed_by.is_none())
            .map(|(_, record)| (record.uid, OneOffStep::Claim(self.activation)))
            .collect();
        for (job, record) in self.one_offs.claimed.iter().filter_map(|job| Some((job, ledger.jobs.get(job)?)))
        {
            let task = TaskKey { uid: record.uid, index: 0 };
            if self.may_have_run(record) && self.is_lost(job, task) {
                steps.push((record.uid, OneOffStep::Lose(self.why_lost(task))));
            }
        }
        for (uid, step) in steps {
            self.one_offs.due_ms.get_or_insert(now.mono_ms + RETRY_INTERVAL_MS);
            if self.one_offs.proposed.insert(uid, step.clone()).as_ref() != Some(&step) {
                self.out.push(PlacerAction::Propose(Command::OneOff { uid, step }));
            }
        }
    }

    /// Whether no node that is not gone has the task, or has been sent an offer for it.
    fn is_lost(&self, job: &JobKey, task: TaskKey) -> bool {
        let is_held = self.one_offs.held.contains_key(&task.uid);
        let mut nodes = self.nodes_of(job).into_iter().filter(|(_, node)| node.status != NodeStatus::Gone);
        self.planner.all_reported()
            && !self.view.completing.contains(&task)
            && !nodes.any(|(_, node)| {
                node.tasks.get(&task).is_some() || !is_held && node.offers.contains_key(&task)
            })
    }

    fn why_lost(&self, task: TaskKey) -> String {
        let Some((id, report)) = self.last.get(task, &self.view) else {
            return "no node has it".to_owned();
        };
        match (self.view.nodes.get(&id), &report.reason) {
            (Some(node), _) if node.status == NodeStatus::Gone => format!("{} is gone", node.name),
            (_, Some(reason)) => reason.clone(),
            (_, None) => "it has left its node".to_owned(),
        }
    }
}
