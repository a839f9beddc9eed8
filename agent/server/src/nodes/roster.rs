//! Requests about the cell's nodes: labels, drain and removal.

use std::{collections::BTreeMap, time::Duration};

use agent_control::{errors::invalid, roster::find_node, rotation::lead};
use agent_core::{
    cell::{
        rotation::locked_out,
        voters::{check_leave, check_remove},
    },
    explain::doctor::voter_loss,
};
use agent_member::{
    cell::Cell,
    handles::placer_handle::PlacerHandle,
    journal::{of_job, of_node},
};
use api::{
    EventRecord, calls,
    documents::node::{Drained, Labelled, Removed},
};
use ledger::{Answer, Command, RequestStamp};
use model::{
    error::Refusal,
    ids::{JobKey, NodeId},
    job::name::is_node_label,
};

use super::leave::hand_over;
use crate::request::{
    change::ChangeHandler,
    connection::Decided,
    context::{self, Context},
    forward::ForwardError,
    gather,
};

impl ChangeHandler for calls::Label {
    type State = ();

    /// `covey node label NODE k=v k-`.
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let node = self.node.as_str();
        let labels = self.labels.clone();
        let id = find_node(&cx.ledger(), node)?;
        check_labels(&labels)?;
        if labels.get(model::image::ARCH).is_some_and(Option::is_some) {
            let message = "the label `arch` cannot be set: it decides which images the node can run";
            return Err(invalid(message).into());
        }
        if labels.contains_key(model::job::eligibility::ROLE) {
            let message = "the label `node.role` cannot be set: `covey node demote` and `promote` change it";
            return Err(invalid(message).into());
        }
        let by = cx.by();
        let remark = cx.remark();
        let show = |(key, value): (_, &Option<_>)| match value {
            Some(value) => format!("{key}={value}"),
            None => format!("{key}-"),
        };
        let shown: Vec<String> = labels.iter().map(show).collect();
        let (_, changed) = cx.propose(Command::Label { node: id, labels }).await?;
        let ledger = cx.ledger();
        let member = ledger.roster.get(&id);
        let name = member.map_or(node, |member| &member.name).to_owned();
        if changed {
            cx.record(of_node(
                "labelled",
                &name,
                format!("{by} labelled {name}: {}{remark}", shown.join(" ")),
            ));
        }
        let labels = member.map(|member| member.labels.clone());
        Ok(Labelled { id, name, labels, changed })
    }
}

pub(crate) fn check_labels(labels: &BTreeMap<String, Option<String>>) -> Result<(), Refusal> {
    let parts = labels.iter().flat_map(|(key, value)| [Some(key.as_str()), value.as_deref()]);
    parts.flatten().find(|part| !is_node_label(part)).map_or(Ok(()), |bad| {
        Err(invalid(format!("`{bad}` is not allowed in a label: use letters, digits and . _ - / : +")))
    })
}

impl ChangeHandler for calls::Drain {
    type State = ();

    /// `covey node drain NODE` and `covey node undrain NODE`.
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let calls::Drain { on, leaves, deadline_ms, .. } = *self;
        let id = find_node(&cx.ledger(), &self.node)?;
        let command =
            Command::Drain { node: id, on, leaves, within_ms: deadline_ms.filter(|_| on && !leaves) };
        let remark = cx.remark();
        // Read the tasks first, because some will have moved by the time the proposal returns.
        let tasks = if on { tasks_on(cx.placer, id).await } else { Vec::new() };
        let (_, changed) = cx.propose(command).await?;
        let name = cx.cell.name(id);
        if changed {
            let by = cx.by();
            let (kind, text) = match on {
                true => ("drain", format!("{by} drains {name}: its tasks move to other nodes")),
                false => ("undrain", format!("{by} lets {name} accept tasks again")),
            };
            cx.record(of_node(kind, &name, text + &remark));
            for (job, index) in tasks {
                let event = of_job("node_drained", &job, format!("{by} drains its node {name}"));
                cx.record(EventRecord { index: Some(index), ..event });
            }
        }
        let voters = cx.cell.ledger.voters();
        let here = cx.cell.full_nodes_alive();
        let next_loss = voter_loss::consequence_without(id, &voters, &here).filter(|_| on && !leaves);
        let next_loss = next_loss.map(|means| format!("while {name} is off, {means}"));
        gather::catch_up(cx.cell, cx.placer).await;
        let drain = cx.placer.read(move |core| core.drain_status(id)).await.flatten();
        Ok(Drained { id, name, draining: on, changed, next_loss, drain })
    }
}

/// The tasks that start or run on a node, as the placer knows them.
async fn tasks_on(placer: &PlacerHandle, node: NodeId) -> Vec<(JobKey, u32)> {
    let tasks = placer.read(move |core| {
        let reports = core.view()?.1.nodes.get(&node)?.tasks.values();
        let live = reports.filter(|report| report.state.holds_resources());
        Some(live.map(|report| (report.job.clone(), report.key.index)).collect())
    });
    tasks.await.flatten().unwrap_or_default()
}

impl ChangeHandler for calls::RemoveNode {
    type State = ();

    /// `covey node rm NAME`. Only the placer decides this: when it reports a node as gone, that node's tasks are
    /// placed elsewhere, so no valid task runs there.
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let calls::RemoveNode { leaves, force, .. } = *self;
        let node = self.node.as_str();
        let id = match find_node(&cx.ledger(), node) {
            Ok(id) => id,
            // A retry of a request that was already executed.
            Err(_) if matches!(cx.ledger().previous_answer(&cx.stamp), Some(Answer::Done { .. })) => {
                return Ok(Removed { id: None, name: node.to_owned(), changed: true, ..Removed::default() });
            }
            Err(refusal) => return Err(refusal.into()),
        };
        let rows = cx.placer.read(|core| core.nodes()).await.unwrap_or_default();
        let draining = cx.ledger().roster.get(&id).is_some_and(|member| member.draining);
        // There is no row if this node is not the placer. The proposal then returns that error.
        let row = rows.iter().find(|row| row.id == id);
        if row.is_none() && cx.cell.ledger.role().borrow().is_leader() {
            return Err(ForwardError::NotReady(
                "it has just become the placer, and does not know yet which nodes are alive".into(),
            ));
        }
        if let Some(row) = row.filter(|_| !force) {
            check_remove(&row.name, row.status, leaves, draining)?;
        }
        let had_key = force && has_key(cx.cell, id);
        if force {
            take_vote(cx, id).await?;
        }
        let name = cx.ledger().roster.get(&id).map_or_else(|| node.into(), |m| m.name.clone());
        let by = cx.by();
        // The placer is a voter, so it has the certificate authority's key.
        let ledger = cx.ledger();
        let signer = ledger.running_rotation().filter(|it| it.behind.contains(&id)).map(|it| it.old.clone());
        let signer = cx.identity.authority_of(&signer.unwrap_or_else(|| cx.identity.identity().cell));
        drop(ledger);
        let proof = signer.and_then(|authority| authority.prove_removal(id).ok());
        let event =
            of_node("node_removed", &name, format!("{by} removed the node {name} ({id}) from the cell"));
        // Read first, because the removal forgets the volumes that no job needs.
        let volumes = cx.ledger().tasks_with_volumes_on(id);
        let changed = cx.commit(Command::Remove { node: id, proof }, event).await?;
        let ledger = cx.ledger();
        let rotation_locks_out = (!ledger.is_worker(id)).then(|| locked_out(&ledger, &cx.cell.peers.alive()));
        Ok(Removed { id: Some(id), name, changed, had_key, rotation_locks_out, volumes })
    }
}

/// Whether a node has the key of the cell's authority now. One that is leaving may have given up its vote a moment ago.
fn has_key(cell: &Cell, node: NodeId) -> bool {
    let ledger = cell.state();
    let present = cell.peers.alive().into_iter().chain([node]).collect();
    lead::holders(cell, &ledger, &present).contains(&node)
        || ledger.roster.get(&node).is_some_and(|member| member.leaving)
}

/// How long a forced removal waits for the demotion of a voter that the majority does not need. A compromised node must not be able
/// to prevent its removal.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Demotes a live voter before it is removed by force. Otherwise, voters that have not learned of the removal
/// could still elect it, and it could then make itself necessary for a quorum.
async fn take_vote(cx: &Context<'_>, node: NodeId) -> Result<(), ForwardError> {
    let cell = cx.cell;
    let voters = cell.ledger.voters();
    let alive = cell.peers.alive();
    let stays = |voter: &&NodeId| **voter != node && cell.state().roster.contains_key(voter);
    let is_needed =
        node == cell.me() || voters.intersection(&alive).filter(stays).count() * 2 <= voters.len();
    let leave = Command::Drain { node, on: true, leaves: true, within_ms: None };
    if is_needed {
        check_leave(&cell.state(), node, &alive)?;
        give_up_vote(cx, node, leave).await
    } else if voters.contains(&node) && alive.contains(&node) {
        tokio::time::timeout(DEMOTION_TIMEOUT + cell.commit_allowance(), give_up_vote(cx, node, leave))
            .await
            .unwrap_or(Ok(()))
    } else {
        Ok(())
    }
}

/// Commits the command that demotes `node` as a separate request, and waits for the handover.
pub(crate) async fn give_up_vote(
    cx: &Context<'_>,
    node: NodeId,
    command: Command,
) -> Result<(), ForwardError> {
    let stamp = RequestStamp { id: context::part_id(&cx.stamp.id, "vote"), ..cx.stamp.clone() };
    Context { stamp, ..cx.clone() }.propose(command).await?;
    let mut role = cx.cell.ledger.role();
    tokio::select! {
        done = hand_over(cx.cell, node) => Ok(done?),
        // The request is retried with the next placer.
        () = async { drop(role.wait_for(|role| !role.is_leader()).await) } => Err(ForwardError::NotPlacer(None)),
    }
}
