//! Finds the next change for each mirror.

use std::collections::{BTreeMap, BTreeSet};

use ledger::{Mirror, MirrorChange, MirrorStep, PairChange};
use model::{
    ids::NodeId,
    mirror::{CopyState, MirrorId, Position},
    obstacle::Infeasible,
    volume::VolumeKey,
};

use super::{
    Access, access,
    failover::{can_confirm, reason_to_delay},
    fit::{Claim, Needs, unmet},
    handover, has_state, is_frozen, live_node, required_position,
    secondary::{Choice, REBUILD_AFTER_MS, patience_ms},
    standby,
};
use crate::{
    intent::{Intent, Mirrored},
    view::View,
};

/// A handover is called off if the node has not released its copy this long after the tasks have ended.
const RELEASE_TIMEOUT_MS: u64 = 2 * 60_000;
/// After that, the tasks run for this long before the next attempt.
const HANDOVER_PAUSE_MS: u64 = 10 * 60_000;
/// The ledger records the position of a busy mirror this often.
const RECORD_INTERVAL_MS: u64 = 10_000;
/// With many mirrors the interval grows, so that they add at most ten entries a second.
const RECORD_MS_PER_MIRROR: u64 = 100;

/// Decides the changes of mirrors. It remembers how long problems have lasted, so a new placer waits anew.
#[derive(Debug, Clone, Default)]
pub struct Reviewer {
    /// The round trips from the placer to the nodes, in microseconds. Empty if all nodes are close.
    pub round_trips_us: BTreeMap<NodeId, u64>,
    /// Whether the ledger's level allows it to record positions.
    pub records_positions: bool,
    /// When each wait began, in monotonic milliseconds. A wait that a review does not renew is over.
    waits: BTreeMap<(MirrorId, Wait), u64>,
    /// The mirrors for which the last review has chosen a secondary or begun a handover.
    decided: BTreeSet<MirrorId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Wait {
    Secondary(NodeId),
    /// The secondary works, but its node could not start the tasks.
    Room(NodeId),
    Failover,
    Release,
    NextHandover,
    /// The copies have got beyond this position, which the ledger has.
    Record(Position),
}

/// The result of a review.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Review {
    /// The entries to propose. Later reviews repeat them until the ledger has changed.
    pub steps: Vec<MirrorStep>,
    /// Whether the mere passing of time may lead to further steps.
    pub is_waiting: bool,
}

impl Reviewer {
    /// Reviews all mirrors at the time of the view.
    pub fn review(&mut self, intent: &Intent, view: &View) -> Review {
        // Earlier decisions go first. They may be on their way to the ledger, so no other mirror may take their turn.
        let mut all: Vec<&Mirrored> = intent.mirrors.iter().collect();
        all.sort_by_key(|it| (!it.mirror.handing_over, !self.decided.contains(&it.mirror.id)));
        let mut round = Round {
            earlier: self,
            intent,
            view,
            all_reported: view.all_reported(),
            waits: BTreeMap::new(),
            claims: BTreeMap::new(),
            placed: BTreeSet::new(),
            leaving: BTreeSet::new(),
            awaits_handover: false,
        };
        let mut steps = Vec::new();
        for it in all {
            let changes = round.record_position(&it.mirror).into_iter().chain(round.decide(it));
            steps.extend(changes.map(|change| MirrorStep { key: it.key.clone(), id: it.mirror.id, change }));
        }
        steps.extend(discarded(intent, view));
        let Round { waits, placed, leaving, awaits_handover, .. } = round;
        self.waits = waits;
        self.decided = &placed | &leaving;
        Review { steps, is_waiting: awaits_handover || !self.waits.is_empty() }
    }
}

/// Acknowledges the copies that their nodes have deleted.
fn discarded(intent: &Intent, view: &View) -> impl Iterator<Item = MirrorStep> {
    let is_deleted = move |(node, id): &(NodeId, MirrorId)| {
        live_node(view, *node).is_some_and(|it| it.mirror_copy(*id).is_none())
    };
    let step =
        |(node, id)| MirrorStep { key: VolumeKey::default(), id, change: MirrorChange::Discarded(node) };
    intent.volumes.discards().filter(is_deleted).map(step)
}

fn change_pair(mirrored: &Mirrored, change: PairChange) -> MirrorChange {
    MirrorChange::Pair { revision: mirrored.mirror.pair.revision, change }
}

/// The state of one review.
struct Round<'a> {
    earlier: &'a Reviewer,
    intent: &'a Intent,
    view: &'a View,
    all_reported: bool,
    waits: BTreeMap<(MirrorId, Wait), u64>,
    claims: BTreeMap<NodeId, Claim>,
    /// The mirrors that get a new secondary.
    placed: BTreeSet<MirrorId>,
    /// The mirrors that begin a handover.
    leaving: BTreeSet<MirrorId>,
    awaits_handover: bool,
}

impl Round<'_> {
    fn decide(&mut self, mirrored: &Mirrored) -> Option<MirrorChange> {
        let mirror = &mirrored.mirror;
        let is_paused = self.earlier.waits.contains_key(&(mirror.id, Wait::NextHandover))
            && self.waited_ms(mirror.id, Wait::NextHandover) < HANDOVER_PAUSE_MS;
        if !is_paused {
            self.waits.remove(&(mirror.id, Wait::NextHandover));
        }
        // A promotion concerns only two nodes, so it does not wait for the reports of the others.
        if matches!(access(mirrored, self.view), Access::Failover(_)) {
            // In the end the promotion is needed anyway, because only a primary can build another copy.
            let is_delayed = reason_to_delay(mirrored, self.intent, self.view).is_some()
                && self.waited_ms(mirror.id, Wait::Failover) < REBUILD_AFTER_MS;
            return (!is_delayed && !is_frozen(mirrored, self.intent, self.view))
                .then(|| change_pair(mirrored, PairChange::Promote));
        }
        if !self.all_reported {
            return None;
        }
        if mirror.pair.in_doubt {
            return can_confirm(mirror, self.intent, self.view)
                .then(|| change_pair(mirrored, PairChange::Confirm));
        }
        let needs = Needs::new(mirrored, self.intent, self.view);
        let should_move = !is_paused && handover::is_wanted(mirrored, self.intent, self.view);
        self.awaits_handover |= should_move;
        if mirror.handing_over {
            return (!should_move || !self.can_finish_handover(&needs))
                .then_some(MirrorChange::HandOver(false));
        }
        // Without a working primary, the present secondary may have the best data that is left.
        if !has_state(self.view, mirror.pair.primary, mirror.id, CopyState::Serving) {
            return None;
        }
        let change = match mirror.move_to {
            Some(_) if !should_move => Some(MirrorChange::MoveTo(None)),
            Some(target) => self.prepare_move(&needs, target),
            None => self.replace_secondary(&needs, should_move).or_else(|| self.improve_secondary(&needs)),
        };
        change
            .or_else(|| should_move.then(|| self.begin_handover(&needs)).flatten())
            .or_else(|| self.grow(&needs))
    }

    /// PROTOCOL mirror-position. Without a serving primary this is urgent, because the nodes that have reported the
    /// position may return with older disks.
    fn record_position(&mut self, mirror: &Mirror) -> Option<MirrorChange> {
        let position = required_position(mirror, self.view);
        if !self.earlier.records_positions || position == mirror.acknowledged {
            return None;
        }
        let interval_ms =
            RECORD_INTERVAL_MS.max(RECORD_MS_PER_MIRROR * self.intent.mirrors.iter().len() as u64);
        let is_due = self.waited_ms(mirror.id, Wait::Record(mirror.acknowledged)) >= interval_ms
            || !has_state(self.view, mirror.pair.primary, mirror.id, CopyState::Serving);
        is_due.then_some(MirrorChange::Acknowledged(position))
    }

    /// Begins or renews a wait, and returns how long it has lasted.
    fn waited_ms(&mut self, id: MirrorId, wait: Wait) -> u64 {
        let since_ms = self.earlier.waits.get(&(id, wait)).copied().unwrap_or(self.view.now_ms);
        self.waits.insert((id, wait), since_ms);
        self.view.now_ms.saturating_sub(since_ms)
    }

    fn claim_on(&self, node: NodeId) -> Claim {
        self.claims.get(&node).cloned().unwrap_or_default()
    }

    /// A copy that cannot grow would fall out of sync, so both nodes need the room first.
    fn grow(&mut self, needs: &Needs<'_>) -> Option<MirrorChange> {
        let mirror = &needs.mirrored.mirror;
        let bytes = needs.larger_size().filter(|_| needs.blocker_of_growth(&self.claims).is_none())?;
        for node in mirror.holders() {
            let claim = self.claims.entry(node).or_default();
            claim.image_bytes = claim.image_bytes.saturating_add(bytes - mirror.bytes);
        }
        Some(MirrorChange::Grow(bytes))
    }

    /// Replaces a secondary whose node could not start the tasks, but only with one that could.
    fn improve_secondary(&mut self, needs: &Needs<'_>) -> Option<MirrorChange> {
        let mirror = &needs.mirrored.mirror;
        let present = mirror.pair.secondary.filter(|_| self.intent.freeze.is_none())?;
        needs.obstacle_to_start(present, &Claim::default())?;
        // Room may become free, but a node that the job's rules exclude stays excluded.
        let is_excluded = unmet(needs.mirrored, self.intent, self.view.nodes.get(&present)?).is_some();
        if !is_excluded && self.waited_ms(mirror.id, Wait::Room(present)) < REBUILD_AFTER_MS {
            return None;
        }
        self.replace_secondary(needs, true)
    }

    /// Makes the target of a move the secondary, or calls off a move that cannot succeed.
    fn prepare_move(&mut self, needs: &Needs<'_>, target: NodeId) -> Option<MirrorChange> {
        let mirror = &needs.mirrored.mirror;
        match needs.obstacle_to_handover(target, &Claim::default()) {
            Some(Infeasible::Disconnected) => None,
            Some(_) => Some(MirrorChange::MoveTo(None)),
            None if mirror.pair.secondary == Some(target)
                || self.intent.volumes.is_discarded(target, mirror.id) =>
            {
                None
            }
            None => Some(self.set_secondary(needs.mirrored, target)),
        }
    }

    fn replace_secondary(&mut self, needs: &Needs<'_>, for_handover: bool) -> Option<MirrorChange> {
        let mirrored = needs.mirrored;
        let secondary = mirrored.mirror.pair.secondary;
        let mut is_lacking = true;
        if let Some(node) = secondary {
            let patience = patience_ms(needs, node, for_handover)?;
            let waited_ms = self.waited_ms(mirrored.mirror.id, Wait::Secondary(node));
            if waited_ms < patience {
                return None;
            }
            is_lacking = patience_ms(needs, node, false).is_some_and(|patience| waited_ms >= patience);
        }
        // The next review sees the sibling's choice in the ledger, and follows it.
        if self.intent.mirrors.siblings(mirrored).any(|sibling| self.placed.contains(&sibling.mirror.id)) {
            return None;
        }
        let best = |for_handover| {
            Choice { claims: &self.claims, round_trips_us: &self.earlier.round_trips_us, for_handover }
                .best(needs)
        };
        // A secondary that cannot run the tasks now is still better than none.
        let node =
            best(for_handover).or_else(|| (for_handover && is_lacking).then(|| best(false)).flatten())?;
        Some(self.set_secondary(mirrored, node))
    }

    fn set_secondary(&mut self, mirrored: &Mirrored, node: NodeId) -> MirrorChange {
        let claim = self.claims.entry(node).or_default();
        claim.copies += 1;
        claim.image_bytes = claim.image_bytes.saturating_add(mirrored.mirror.bytes);
        mirrored
            .tasks
            .values()
            .filter(|task| task.band.is_prod())
            .for_each(|task| claim.room.add(&task.request));
        self.placed.insert(mirrored.mirror.id);
        change_pair(mirrored, PairChange::SetSecondary(node))
    }

    fn claim_room(&mut self, mirrored: &Mirrored, node: NodeId) {
        let claim = self.claims.entry(node).or_default();
        mirrored.tasks.values().for_each(|task| claim.room.add(&task.request));
    }

    fn begin_handover(&mut self, needs: &Needs<'_>) -> Option<MirrorChange> {
        let mirror = &needs.mirrored.mirror;
        let target = mirror.pair.secondary.filter(|node| mirror.move_to.is_none_or(|to| to == *node))?;
        if handover::obstacle(needs, &self.claim_on(target), &self.leaving).is_some() {
            return None;
        }
        self.claim_room(needs.mirrored, target);
        self.leaving.insert(mirror.id);
        Some(MirrorChange::HandOver(true))
    }

    /// The tasks are down during a handover, so it must not wait for anything that may take long.
    fn can_finish_handover(&mut self, needs: &Needs<'_>) -> bool {
        let mirrored = needs.mirrored;
        let mirror = &mirrored.mirror;
        let Some(target) = standby(mirror, self.view).filter(|node| needs.obstacle_to_role(*node).is_none())
        else {
            return false;
        };
        self.claim_room(mirrored, target);
        let mut tasks =
            self.view.nodes.get(&mirror.pair.primary).into_iter().flat_map(|node| node.tasks.values());
        let is_in_use = tasks.any(|task| task.state.holds_resources() && mirrored.is_mounted_by(task.key));
        if is_in_use || self.waited_ms(mirror.id, Wait::Release) < RELEASE_TIMEOUT_MS {
            return true;
        }
        self.waits.insert((mirror.id, Wait::NextHandover), self.view.now_ms);
        false
    }
}
