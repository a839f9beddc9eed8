//! What a move checks before it copies anything: which tasks go with the volumes, and which node can take them.

use std::collections::BTreeSet;

use agent_core::moves::{Task, tasks};
use agent_member::cell::Cell;
use api::documents::node::{Node, NodeState};
use host::clock;
use ledger::{Answer, Command, Entry, JobRecord, Ledger};
use model::{
    error::{ErrorCode, Refusal},
    ids::{JobKey, NodeId, Principal},
    job::Job,
    obstacle::{format_amount, resource_name},
    preemption::may_preempt,
    resources::Resources,
    volume::VolumeKey,
};
use wire::{
    backups::Step,
    peer_request::{NodeSnapshot, ask},
};

use crate::{
    backups::{Backups, volumes::query_in_use},
    errors::invalid,
};

/// The maximum number of tasks in one move. Each needs two ledger entries, which are committed while all the
/// tasks are down.
const MAX_TASKS: usize = 100;
/// If no node fits, the error gives the reasons for at most this many nodes.
const MAX_REASONS: usize = 5;

/// Like `tasks`, but fails if a task cannot leave its node, or if `by` could not restart it after stopping
/// it.
pub(super) fn movable_tasks(
    ledger: &Ledger,
    volume_key: &VolumeKey,
    by: &Principal,
) -> Result<Vec<Task>, Refusal> {
    let tasks = tasks(ledger, volume_key);
    if tasks.len() > MAX_TASKS {
        let message =
            format_args!("{} tasks share the volumes, but a move can stop at most {MAX_TASKS}", tasks.len());
        return Err(Refusal::conflict(message, "stop some of their jobs for the move"));
    }
    if let Some(record) = ledger.jobs.get(&volume_key.job) {
        check_not_tied(&volume_key.job, volume_key.index, record, &*record.job()?)?;
    }
    let mut tried = ledger.clone();
    for Task { key, index, record, job } in &tasks {
        check_not_tied(key, *index, record, job)?;
        let stop = Command::Stop { job: key.clone(), index: Some(*index) };
        let restart = Command::Restart { job: key.clone(), index: Some(*index) };
        for command in [stop, restart] {
            tried.authorize(by, &command)?;
            let entry = Entry::new(None, clock::now().wall_ms, command);
            if let Answer::Refused(refusal) = tried.apply(tried.applied + 1, &entry) {
                let message = format!("{key}/{index} could not be started again: {refusal}");
                return Err(Refusal { message, ..refusal.into() });
            }
        }
    }
    Ok(tasks)
}

fn check_not_tied(key: &JobKey, index: u32, record: &JobRecord, job: &Job) -> Result<(), Refusal> {
    let why = if record.is_system() {
        "it is a task of a system job"
    } else if job.template(index).container.volumes.iter().any(|volume| volume.stay) {
        "it keeps data in a path of the node, which covey does not copy"
    } else {
        return Ok(());
    };
    Err(invalid(format!("{key}/{index} cannot leave its node: {why}")))
}

/// Checks the node that the user has named, or finds one.
pub(super) async fn choose_target(
    backups: &Backups,
    volume_key: &VolumeKey,
    named: Option<NodeId>,
    by: &Principal,
) -> Result<NodeId, Refusal> {
    let tasks = movable_tasks(&backups.cell.state(), volume_key, by)?;

    let mut nodes = backups.calls.list_nodes(by).await?;
    let own_volumes = nodes.iter().filter(|node| node.id == backups.cell.me()).flat_map(|node| &node.volumes);
    let is_moved = |owner: &str, job: &str, index| {
        owner == volume_key.job.owner && job == volume_key.job.name && index == volume_key.index
    };
    let bytes = own_volumes.filter(|it| is_moved(&it.owner, &it.job, it.index)).map(|it| it.bytes).sum();
    let needs = Needs { backups, volume_key, tasks: &tasks, bytes };
    if let Some(id) = named {
        let node =
            nodes.iter().find(|node| node.id == id).ok_or_else(|| does_not_answer(&backups.cell, id))?;
        return needs.check(node).await.map(|()| id);
    }

    nodes.retain(|node| node.id != backups.cell.me() && node.state.is(NodeState::Alive));
    // The replicas of a database should not end up on one node.
    let siblings = |node: &Node| {
        node.volumes
            .iter()
            .filter(|it| it.owner == volume_key.job.owner && it.job == volume_key.job.name)
            .count()
    };
    nodes.sort_by_key(|node| (siblings(node), node.tasks));
    let mut reasons = Vec::new();
    for node in &nodes {
        match needs.check(node).await {
            Ok(()) => return Ok(node.id),
            Err(why) => reasons.push(why.message),
        }
    }
    reasons.truncate(MAX_REASONS);
    let reasons = if reasons.is_empty() { "no other node is alive".to_owned() } else { reasons.join("; ") };
    let message = format_args!("no node can take {volume_key}: {reasons}");
    Err(Refusal::conflict(message, "add a node, or make room on one"))
}

fn does_not_answer(cell: &Cell, node: NodeId) -> Refusal {
    let message = format_args!("{} does not answer", cell.name(node));
    Refusal::new(ErrorCode::Unreachable, message, Some("`covey node ls` shows whether it is alive"))
}

/// The requirements that the target of a move must meet.
struct Needs<'a> {
    backups: &'a Backups,
    volume_key: &'a VolumeKey,
    tasks: &'a [Task],
    /// The size of the volumes, as last measured.
    bytes: u64,
}

impl Needs<'_> {
    async fn check(&self, node: &Node) -> Result<(), Refusal> {
        let VolumeKey { job, index } = self.volume_key;
        let name = &node.name;
        let label =
            |key: &str| node.labels.get(key).map(String::as_str).or((key == "node").then_some(name.as_str()));
        if node.id == self.backups.cell.me() {
            let message = format!("the volumes of {job}/{index} are on {name} already");
            return Err(Refusal::new(ErrorCode::Conflict, message, None));
        }
        if !node.state.is(NodeState::Alive) {
            return Err(does_not_answer(&self.backups.cell, node.id));
        }
        if self.backups.cell.state().roster.get(&node.id).is_some_and(|member| member.draining) {
            return Err(Refusal::conflict(
                format_args!("{name} is drained"),
                &format!("covey node undrain {name}"),
            ));
        }
        let holder = self.backups.cell.state().jobs.get(job).and_then(|record| record.job().ok());
        let jobs = self.tasks.iter().map(|task| (&task.key, &*task.job));
        if let Some((key, _)) =
            jobs.chain(holder.as_deref().map(|it| (job, it))).find(|(_, it)| !it.allows(label))
        {
            let message = format_args!(
                "{name} does not fit the `require` of {key}, or has a taint that it does not tolerate"
            );
            return Err(Refusal::conflict(message, "`covey node ls` shows the labels"));
        }
        if node.volumes.iter().any(|it| it.owner == job.owner && it.job == job.name && it.index == *index) {
            let hint = format!("covey volume rm {job}/{index} --on {name} deletes them");
            return Err(Refusal::conflict(format_args!("{name} has older volumes of {job}/{index}"), &hint));
        }
        query_in_use(self.backups, self.volume_key, node.id, Step::CheckRoom { bytes: self.bytes }).await?;
        self.check_capacity(node).await
    }

    /// Refuses a node without room for the limits of all tasks together.
    async fn check_capacity(&self, node: &Node) -> Result<(), Refusal> {
        // A task in an alloc uses the alloc's resources.
        let tasks = || self.tasks.iter().filter(|task| task.job.alloc.is_none());
        let Some(priority) = tasks().map(|task| task.job.priority).min() else { return Ok(()) };
        let Ok(report) = self.backups.cell.peers.ask(node.id, &ask::Snapshot).await else {
            return Err(does_not_answer(&self.backups.cell, node.id));
        };
        let NodeSnapshot { node: info, allocations, tasks: running, .. } = *report;
        let mut free = allocations.free_capacity(&info.capacity);
        for victim in running
            .iter()
            .filter(|it| it.state.holds_resources() && may_preempt(priority, it.band, it.priority))
        {
            free.release(victim.band, &victim.request, &victim.reservation);
        }
        for band in tasks().map(|task| task.job.band).collect::<BTreeSet<_>>() {
            // Tasks in higher bands claim their resources first.
            let counted = tasks().filter(|task| task.job.band >= band);
            let limits: Resources = counted.map(|task| &task.job.template(task.index).request).sum();
            if let Some((resource, wanted, has)) = free.first_shortage(band, &limits) {
                let message = format!(
                    "{} needs {} {}, and {} has room for {}",
                    self.volume_key,
                    resource_name(resource),
                    format_amount(resource, wanted),
                    node.name,
                    format_amount(resource, has)
                );
                return Err(Refusal::conflict(message, "`covey node ls` shows what is free"));
            }
        }
        Ok(())
    }
}
