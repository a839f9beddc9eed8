//! `covey volume move`. The data goes through the store twice: all of it while the task runs, and the changes while it is stopped.
//!
//! The old volumes are deleted last. If anything fails before, the task starts again where it was.

use std::{sync::Arc, time::Duration};

use host::clock;
use placement::{
    ids::{NodeId, RequestId},
    ledger::{Answer, Command, Entry, JobRecord, Ledger, Refusal, RequestStamp},
    obstacle::{format_amount, resource_name},
    preemption::may_preempt,
};
use ring::digest::{SHA256, digest};
use tokio::time::Instant;
use wire::{
    Call, ChangeCall, EventRecord, JobName, ReadCall,
    backup::Step,
    documents::backup::VolumesCopied,
    peer_request::{NodeSnapshot, PeerRequest, PeerResponse, VolumeSelector},
};

use super::{
    Cancel, Index, failed, step,
    volumes::{copy, holders, home, look, settle, until, wait_unused},
};
use crate::{
    journal::of_job,
    server::{Context, Services, change, gather, invalid, member::find, read::Read, volume},
};

/// How long the new node may take to accept the task.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(20);

struct Move<'a> {
    services: &'a Services,
    cx: &'a Context<'a>,
    of: Index,
    from: NodeId,
    to: NodeId,
}

/// It can be cancelled until the task is stopped.
pub(super) async fn run(
    cx: &Context<'_>,
    of: Index,
    to: &str,
    cancel: Cancel,
) -> Result<VolumesCopied, Refusal> {
    let (services, ledger) = (cx.services, cx.ledger());
    let _claim = services.backups.claim(&format!("move {}", step::repository(&of)))?;
    let (from, to) = (home(services, &of).await?, find(&ledger, to)?);
    check(&ledger, &cx.stamp, &of)?;
    let moving = Move { services, cx, of, from, to };
    moving.check_target(&ledger).await?;
    let moved = async { moving.switch(cancel.or(moving.prepare()).await??).await }.await;
    let (job, index) = moving.of.clone();
    match &moved {
        Ok(moved) => {
            let text = format!("its volumes were moved from {} to {}", services.cell.name(from), moved.node);
            cx.record(EventRecord { index: Some(index), ..of_job("volume_moved", &job, text) });
        }
        Err(_) => drop(look(services, &moving.of, to, Step::Discard).await),
    }
    moved
}

/// Refuses a task that cannot move, or that could not be started again after its stop.
fn check(ledger: &Ledger, stamp: &RequestStamp, (key, index): &Index) -> Result<(), Refusal> {
    let Some(record) = ledger.jobs.get(key) else { return Ok(()) };
    let job = record.job()?;
    let shares = |other: &JobRecord| {
        other.job().is_ok_and(|it| it.task.container.volumes_of.as_ref() == Some(&key.name))
    };
    if record.is_system() || job.template(*index).container.volumes.iter().any(|volume| volume.stay) {
        return Err(invalid(format!(
            "{key}/{index} belongs to its node: it is of a system job, or has a path with `stay`"
        )));
    }
    if let Some((other, _)) =
        ledger.jobs_of(&key.owner).find(|(it, other)| *it != key && !other.is_ended() && shares(other))
    {
        let hint = format!("stop it for the move: covey stop {other}");
        return Err(Refusal::conflict(format_args!("the job {other} uses the volumes too"), &hint));
    }
    if !record.desired_indexes().any(|desired| desired == *index) {
        return Ok(());
    }
    let (mut tried, job, index) = (ledger.clone(), key.clone(), Some(*index));
    for command in [Command::Stop { job: job.clone(), index }, Command::Restart { job, index }] {
        tried.authorize(&stamp.principal, &command)?;
        if let Answer::Refused(refusal) =
            tried.apply(tried.applied + 1, &Entry::new(None, clock::now().wall_ms, command))
        {
            return Err(Refusal {
                message: format!("the task could not be started again: {refusal}"),
                ..refusal
            });
        }
    }
    Ok(())
}

impl Move<'_> {
    async fn check_target(&self, ledger: &Ledger) -> Result<(), Refusal> {
        let ((job, index), name) = (&self.of, self.services.cell.name(self.to));
        let (why, hint) = if self.to == self.from {
            (format!("the volumes of {job}/{index} are on {name} already"), None)
        } else if ledger.roster.get(&self.to).is_some_and(|member| member.draining) {
            (format!("{name} is drained"), Some(format!("covey undrain {name}")))
        } else if !self.is_allowed(ledger, &name).await? {
            let why = format!(
                "{name} does not fit the `require` of {job}, or has a taint that it does not tolerate"
            );
            (why, Some("`covey nodes` shows the labels".to_owned()))
        } else if holders(self.services, &self.of).await?.iter().any(|holder| holder.node == self.to) {
            let hint = format!("covey volume rm {job}/{index} --on {name} deletes them");
            (format!("{name} has older volumes of {job}/{index}"), Some(hint))
        } else {
            return self.check_room(ledger, &name).await;
        };
        Err(Refusal::new("conflict", why, hint.as_deref()))
    }

    /// Refuses a node without room for the task's limits, or for its volumes as they were last measured.
    async fn check_room(&self, ledger: &Ledger, name: &str) -> Result<(), Refusal> {
        let (key, index) = self.of.clone();
        let record = ledger.jobs.get(&key).filter(|record| record.desired_indexes().any(|it| it == index));
        // A task in an alloc takes its room from that.
        if let Some(job) = record.map(|record| record.job()).transpose()?.filter(|job| job.alloc.is_none()) {
            let NodeSnapshot { node, allocations, tasks, .. } = self.report(self.to).await?;
            let mut free = allocations.free_capacity(&node.capacity);
            let victims = tasks
                .iter()
                .filter(|it| it.state.holds_resources() && may_preempt(job.priority, it.band, it.priority));
            victims.for_each(|it| free.release(it.band, &it.limit, &it.reservation));
            if let Some((resource, wanted, has)) = free.first_shortage(job.band, &job.template(index).limit) {
                let ([wanted, has], resource) =
                    ([wanted, has].map(|it| format_amount(resource, it)), resource_name(resource));
                let message =
                    format_args!("{key}/{index} needs {resource} {wanted}, and {name} has room for {has}");
                return Err(Refusal::conflict(message, "`covey nodes` shows what is free"));
            }
        }
        let volumes = self.report(self.from).await?.node.volumes;
        let bytes = volumes.get(&key.to_string()).and_then(|all| all.get(&index)).map_or(0, |it| it.bytes);
        look(self.services, &self.of, self.to, Step::CheckRoom { bytes }).await.map(drop)
    }

    async fn report(&self, node: NodeId) -> Result<NodeSnapshot, Refusal> {
        let cell = &self.services.cell;
        if node == cell.me() {
            return gather::own(self.services).await;
        }
        match cell.peers.ask(node, &PeerRequest::Snapshot).await {
            Ok(PeerResponse::Snapshot(report)) => Ok(*report),
            _ => Err(Refusal::new("unreachable", format_args!("{} does not answer", cell.name(node)), None)),
        }
    }

    /// Whether the job may run on the node with this name.
    async fn is_allowed(&self, ledger: &Ledger, name: &str) -> Result<bool, Refusal> {
        let Some(record) = ledger.jobs.get(&self.of.0) else { return Ok(true) };
        let nodes = gather::gather(&self.cx.with_call(Call::Read(ReadCall::Nodes)), &Read::Nodes).await?;
        let node = nodes["items"].as_array().into_iter().flatten().find(|node| node["name"] == name);
        let label = |key: &str| node?["labels"][key].as_str().or((key == "node").then_some(name));
        Ok(record.job()?.allows(label))
    }

    /// Copies while the task runs. Returns the id of that backup.
    async fn prepare(&self) -> Result<String, Refusal> {
        let backup = copy(self.cx, &self.of, self.from, Step::SaveForMove).await?.backup.id;
        copy(self.cx, &self.of, self.to, Step::Prepare { backup: backup.clone() }).await.map(|_| backup)
    }

    async fn switch(&self, base: String) -> Result<VolumesCopied, Refusal> {
        let (services, (job, index)) = (self.services, &self.of);
        let runs = |record: &Arc<JobRecord>| record.desired_indexes().any(|desired| desired == *index);
        let (runs, begun) = (services.cell.state().jobs.get(job).is_some_and(runs), Instant::now());
        let (name, task) = (JobName { owner: Some(job.owner.clone()), name: job.name.clone() }, Some(*index));
        if runs {
            self.change("stop", ChangeCall::Stop { job: name.clone(), index: task }).await?;
        }
        let copied = self.copy_rest(base).await;
        if runs {
            let hint = Some(format!("the task is stopped; covey restart {job}/{index} starts it"));
            self.change("start", ChangeCall::Restart { job: name, index: task })
                .await
                .map_err(|why| Refusal { hint, ..why })?;
        }
        let mut moved = copied?;
        if runs {
            self.wait_accepted().await?;
            moved.stopped_ms = u64::try_from(begun.elapsed().as_millis()).ok();
        }
        if let Err(why) = self.remove_old().await {
            moved.warning =
                Some(format!("the old volumes on {} were not deleted: {why}", services.cell.name(self.from)));
        }
        Ok(moved)
    }

    async fn copy_rest(&self, base: String) -> Result<VolumesCopied, Refusal> {
        wait_unused(self.services, &self.of, self.from).await?;
        let last = copy(self.cx, &self.of, self.from, Step::SaveForMove).await?.backup.id;
        settle(self.cx, &self.of, self.to, (Some(last), Some(base), false)).await
    }

    /// If the new node does not take the task, its volumes are deleted. Then the old ones count again.
    async fn wait_accepted(&self) -> Result<(), Refusal> {
        let (services, (job, index)) = (self.services, &self.of);
        let is_done =
            || services.cell.state().jobs.get(job).is_some_and(|record| record.finished.contains_key(index));
        let is_accepted = || async { Ok(look(services, &self.of, self.to, Step::Look).await? || is_done()) };
        if until(PLACEMENT_TIMEOUT, is_accepted).await? {
            return Ok(());
        }
        // That is refused if it has accepted the task meanwhile.
        match self.remove(self.to).await {
            Err(in_use) if in_use.code == "conflict" => return Ok(()),
            removed => removed?,
        }
        let (from, to) = (services.cell.name(self.from), services.cell.name(self.to));
        let message = format_args!("the task was not placed on {to}, so it stays on {from} with its volumes");
        Err(Refusal::conflict(message, "the node must fit the job's `require`, and have room for its limits"))
    }

    async fn remove_old(&self) -> Result<(), Refusal> {
        match holders(self.services, &self.of).await?.last() {
            Some(newest) if newest.node == self.to => self.remove(self.from).await,
            _ => Err(failed("a task has used them after the last copy")),
        }
    }

    async fn remove(&self, node: NodeId) -> Result<(), Refusal> {
        let of = VolumeSelector { job: self.of.0.clone(), index: self.of.1, name: None };
        volume::remove(self.cx, of, Some(&self.services.cell.name(node))).await.map(drop)
    }

    /// Makes a change in the user's name, and waits until this node's ledger has it.
    async fn change(&self, verb: &str, call: ChangeCall) -> Result<(), Refusal> {
        // Not the same as that of another move, nor of a repetition of this one.
        let unique = format!("{} {} {verb}", self.cx.stamp.id.0, clock::now().wall_ms);
        let id = RequestId(wire::hex(&digest(&SHA256, unique.as_bytes()).as_ref()[..16]));
        let mut own = self.cx.with_call(Call::Change(call.clone()));
        (own.stamp.id, own.forwarded.request.id) = (id.clone(), id);
        change::submit(&own, &call).await?;
        self.services.cell.catch_up().await;
        Ok(())
    }
}
