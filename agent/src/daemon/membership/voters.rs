//! Manages the voters while this node leads the ledger, one small step at a time. `placement::voters` chooses
//! the steps.

use std::{collections::BTreeMap, time::Duration};

use agent_control::upgrades::level::Survey;
use agent_core::{
    cell::voters::{VoterChange, may_campaign, may_drop_authority, next_voter_change, second_holder},
    place::node_liveness::NodeLiveness,
};
use agent_member::{
    cell::Cell,
    handles::placer_handle::{AboutNode, PlacerHandle},
    identity::IdentityHandle,
    join::certificates::hand_authority,
    journal::{Journal, of_node},
};
use futures_util::future::join_all;
use gossip::tls::{Key, Verify};
use host::{clock, sync::locked, ticks::tick};
use ledger::{Answer, Command, Ledger};
use model::ids::NodeId;
use placement::voters::{Unresponsive, VoterStep};
use tokio::time::{Instant, sleep};
use wire::PublicKey;

use super::voter_speed::SharedSpeeds;

/// Interval between checks, much shorter than the timeouts in `placement::voters`.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A check examines all members. So while the voters need no change, a large cell waits this long for each member.
const CHECK_INTERVAL_PER_MEMBER: Duration = Duration::from_micros(500);
/// The check interval in a single-node cell and under a resting leader, where a new entry ends the wait early.
/// The candidacy check is notified of most changes, so it always has this interval.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the authority's key is resent to its second holder, which may have lost it.
const ENTRUST_INTERVAL: Duration = Duration::from_secs(600);
/// The number of addresses that are proposed together, so that they share a commit.
const MAX_ADDRESS_ENTRIES: usize = 64;
/// The label that names a node's failure domain.
const RACK: &str = "rack";
/// The label that names a group of racks.
const ZONE: &str = "zone";

/// Adjusts the voters whenever this node is the leader. Runs until the ledger is shut down.
pub(crate) async fn run(
    cell: Cell,
    placer: PlacerHandle,
    who: IdentityHandle,
    journal: Journal,
    mut survey: Survey,
    speeds: SharedSpeeds,
) {
    let own_key = Key::from_pem(&who.identity().key).ok().map(|key| key.public().clone());
    let mut company = NodeLiveness::default();
    // The non-voter that has received the authority's key, and when to resend it.
    let mut entrusted: Option<(NodeId, Instant)> = None;
    let mut role = cell.ledger.role();
    let mut applied = cell.ledger.applied_index();
    loop {
        if role.wait_for(|role| role.is_leader()).await.is_err() {
            return;
        }
        applied.mark_unchanged();
        let now = clock::now().mono_ms;
        let about = placer.nodes().await;
        let ledger = cell.state();
        let alive = cell.peers.alive();
        // The returned events are meant for the placer's core. Only the liveness state is needed here.
        let _ = company.update(ledger.full_nodes().map(|(node, _)| *node), &alive, now);
        let drained = |id| ledger.roster.get(&id).is_some_and(|member| member.draining);
        let leaving = |id| ledger.roster.get(&id).is_some_and(|member| member.leaving);
        let rack = |node| rack(&ledger, &about, node);
        let silent = |node| unresponsive(&cell, node, now);
        let mut nodes = company.voter_candidates(rack, drained, leaving, silent);
        let group = &cell.ledger.voters() | &cell.ledger.learners();
        for (id, node) in &mut nodes {
            node.lost_ledger = cell.ledger.has_lost_ledger(*id);
            node.alive &= !about.get(id).is_some_and(|node| node.disk_failed);
            node.zone = zone(&ledger, &about, *id);
            node.handicap = locked(&speeds).handicap(*id, &group);
        }
        let levels = about.iter().map(|(id, node)| (*id, node.ledger_level)).collect();
        let is_idle = cell.is_single_node() || cell.ledger.is_resting();
        let change = cell
            .ledger
            .voter_set()
            .and_then(|voters| next_voter_change(&ledger, &voters, nodes, &levels, now));
        let shortest = if is_idle { IDLE_CHECK_INTERVAL } else { CHECK_INTERVAL };
        let pause = match change {
            Some(VoterChange::Step(_)) => shortest,
            _ => shortest.max(CHECK_INTERVAL_PER_MEMBER * ledger.roster.len() as u32),
        };
        let second = second_holder(&ledger, &cell.ledger.voters(), &alive);
        drop(ledger);
        entrusted.take_if(|(node, again)| Some(*node) != second || *again <= Instant::now());
        if let (Some(node), None) = (second, entrusted)
            && hand_authority(&cell, &who, node).await.is_ok()
        {
            entrusted = Some((node, Instant::now() + ENTRUST_INTERVAL));
        }
        match change {
            Some(VoterChange::Step(step)) => apply_step(&cell, &who, &journal, step).await,
            Some(VoterChange::RaiseLevel(level)) if survey.all_settled(&cell, level).await => {
                raise_level(&cell, &journal, level).await
            }
            Some(VoterChange::RaiseLevel(_)) | None => {}
        }
        note_members(&cell, own_key.as_ref()).await;
        tokio::select! {
            () = tick(pause) => {}
            // A node may have joined.
            changed = applied.changed(), if is_idle => if changed.is_err() { return },
        }
    }
}

/// Returns details if a node has ignored the leader for longer than distance and slow disks can explain.
fn unresponsive(cell: &Cell, node: NodeId, now_ms: u64) -> Option<Unresponsive> {
    let silence = cell.ledger.unresponsive(node)?;
    let allowance = cell.peers.allowance(node) + cell.commit_allowance();
    (Duration::from_millis(now_ms.saturating_sub(silence.since_ms)) >= allowance).then_some(silence)
}

/// Allows this node to campaign only while it sees a majority of the voters. Otherwise, a node that can send
/// but not receive would depose every leader.
///
/// Right after startup, the node sees no other nodes yet, and there is no leader.
pub(crate) async fn manage_candidacy(cell: Cell) {
    let mut members = cell.peers.watch();
    let mut applied = cell.ledger.applied_index();
    loop {
        members.mark_unchanged();
        applied.mark_unchanged();
        let voters = cell.ledger.voters();
        let alive = voters.iter().copied().filter(|voter| cell.peers.is_alive(*voter)).collect();
        // `leave` controls the candidacy itself.
        let leaving = cell.state().roster.get(&cell.me()).is_some_and(|member| member.leaving);
        if !leaving {
            cell.ledger.allow_candidacy(may_campaign(&voters, &alive, leaving));
        }
        tokio::select! {
            changed = members.changed() => if changed.is_err() { return },
            changed = applied.changed() => if changed.is_err() { return },
            // The Raft instance may have been restarted, or the voters may have changed.
            () = tick(IDLE_CHECK_INTERVAL) => {}
        }
    }
}

/// How often to check whether this node has been demoted.
const DEMOTION_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Deletes the certificate authority's key from a node that is no longer a voter.
pub(crate) async fn drop_authority_when_demoted(cell: Cell, who: IdentityHandle) {
    loop {
        // A node that has just got the key is about to become a learner.
        let had_key = !who.authorities().keys.is_empty();
        sleep(DEMOTION_CHECK_INTERVAL).await;
        let me = cell.me();
        let placer =
            cell.placer().filter(|placer| had_key && *placer != me && !cell.ledger.voters().contains(&me));
        let Some(placer) = placer else { continue };
        let standing = cell.standing(placer, DEMOTION_CHECK_INTERVAL).await.filter(|placer| placer.is_placer);
        let Some(standing) = standing else { continue };
        let voters = standing.quorums.into_iter().flatten().collect();
        if may_drop_authority(me, &voters, standing.learners.contains(&me))
            // This node may have been promoted while the response was on its way.
            && !cell.ledger.voters().contains(&me)
            && let Err(error) = who.drop_authority()
        {
            tracing::warn!("cannot delete the authority's key from this node: {error}");
        }
    }
}

/// Stores the key and the last address of each node in the ledger, for when the node is not alive.
async fn note_members(cell: &Cell, own_key: Option<&PublicKey>) {
    let state = cell.state();
    let key_of =
        |node| if node == cell.me() { own_key.cloned() } else { cell.peers.transport().key_of(node) };
    let moved = state.roster.iter().filter_map(|(node, member)| {
        let addr = cell.peers.address(*node).filter(|_| cell.peers.is_alive(*node))?.to_string();
        let lacks_key = member.key_hash.is_none();
        let key_hash = lacks_key.then(|| key_of(*node)).flatten().map(|key| key.hash());
        let is_new = member.addr.as_ref() != Some(&addr) || key_hash.is_some();
        is_new.then_some(Command::Address { node: *node, addr, key_hash })
    });
    let moved: Vec<Command> = moved.collect();
    drop(state);
    for batch in moved.chunks(MAX_ADDRESS_ENTRIES) {
        let proposals: Vec<_> = batch.iter().map(|command| cell.propose(command.clone())).collect();
        // A failed proposal is retried at the next check.
        join_all(proposals).await;
    }
}

async fn raise_level(cell: &Cell, journal: &Journal, level: u32) {
    match cell.propose(Command::RaiseLevel { level }).await {
        Ok(Answer::Done { .. }) => journal.node(
            "ledger_level",
            format!("the ledger has level {level} now: all nodes have known it for a day"),
        ),
        Ok(Answer::Refused(refusal)) => tracing::debug!("the ledger's level was not raised: {refusal}"),
        // The next check retries the proposal.
        Err(error) => tracing::debug!("the ledger's level was not raised: {error}"),
    }
}

async fn apply_step(cell: &Cell, who: &IdentityHandle, journal: &Journal, step: VoterStep) {
    // A node gets the authority's key before it becomes a voter: any voter may become the leader, which admits nodes.
    // The key is sent again before the promotion, because a former voter may have deleted it just before it became a learner.
    if let VoterStep::AddLearner(node) | VoterStep::Promote(node) = step
        && let Err(error) = hand_authority(cell, who, node).await
    {
        return tracing::debug!("the authority was not handed over: {error}");
    }
    let record = |kind, name: String, what| journal.add(of_node(kind, &name, format!("{name} {what}")));
    match cell.ledger.change_voters(step).await.map(|()| step) {
        Ok(VoterStep::Promote(node)) => record("voter_added", cell.name(node), "votes now"),
        Ok(VoterStep::Demote(node)) => record("voter_removed", cell.name(node), "no longer votes"),
        Ok(VoterStep::Finish | VoterStep::AddLearner(_) | VoterStep::RemoveLearner(_)) => {}
        // The next check chooses a step again.
        Err(error) => tracing::debug!("cannot change the voters: {error}"),
    }
}

/// The zone of a node, with the same precedence as in [`rack`].
fn zone(ledger: &Ledger, about: &BTreeMap<NodeId, AboutNode>, node: NodeId) -> String {
    let set = ledger.roster.get(&node).and_then(|member| member.labels.get(ZONE));
    set.cloned().or_else(|| about.get(&node)?.zone.clone()).unwrap_or_default()
}

/// The rack of a node. A label that an operator set overrides the one with which the agent was started.
fn rack(ledger: &Ledger, about: &BTreeMap<NodeId, AboutNode>, node: NodeId) -> String {
    let set = ledger.roster.get(&node).and_then(|member| member.labels.get(RACK));
    set.cloned().or_else(|| about.get(&node)?.rack.clone()).unwrap_or_default()
}
