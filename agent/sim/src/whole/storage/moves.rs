//! Moves of plain volumes. `agent_core::moves` makes their decisions.

use std::sync::Arc;

use agent_core::moves::{self, Ending, LocalVolumes, Source, Switch};
use api::{JobName, calls};
use ledger::{Answer, Command, Ledger};
use mirror_core::DiskError;
use model::{
    error::{ErrorCode, Refusal},
    ids::{Generation, JobKey, NodeId, Principal},
    volume::VolumeKey,
};
use wire::backups::{Holder, Step};

use super::{disk::PlainVolume, host::Host};
use crate::{
    runtime::{Group, random_in, spawn_in},
    whole::{
        rules::Rule,
        world::{World, now_ms},
    },
};

/// A request to the placer is repeated this often.
const MAX_TRIES: usize = 10;

impl World {
    /// Lets the node `from` move its volumes, if it can.
    pub(in crate::whole) fn begin_move(&mut self, key: &VolumeKey, from: NodeId, to: NodeId) {
        let Some(group) = self.agents.get(&from).map(|agent| agent.group) else { return };
        let is_possible = self.disk(from).plain.contains_key(key) && !self.disk(to).plain.contains_key(key);
        if !is_possible || !self.agent_storage(from).moving.insert(key.clone()) {
            return;
        }
        self.log(|_| format!("n{} moves {key} to n{}", from.0, to.0));
        let host = Host::new(self, from);
        let key = key.clone();
        spawn_in(group, async move {
            let is_holder =
                host.holders(&key).await.is_ok_and(|all| all.last().is_some_and(|it| it.node == from));
            host.catch_up().await;
            let tasks = moves::tasks(&host.ledger(), &key);
            match Switch::new(&host, &key, to, &Principal("me".into()), &tasks).await {
                Ok(mut switch) if is_holder => {
                    // The switch finds out by itself how far the copy has got.
                    let _ = host.copy_rest(&mut switch).await;
                    host.conclude(switch).await;
                }
                _ => host.with(|w| w.agent_storage(from).moving.retain(|claimed| *claimed != key)),
            }
        });
    }

    pub(super) fn resume_moves(&mut self, host: &Host, group: Group) {
        for (key, switch) in self.disk(host.id).moves.clone() {
            self.agent_storage(host.id).moving.insert(key);
            let host = host.clone();
            spawn_in(group, async move { host.conclude(switch).await });
        }
    }

    /// Whether a move has not ended yet.
    pub(in crate::whole) fn has_open_move(&self) -> bool {
        self.storage.agents.values().any(|agent| !agent.moving.is_empty())
    }

    fn is_in_use(&self, id: NodeId, key: &VolumeKey) -> bool {
        self.agents[&id].core.uses_volume(&key.job, key.index, None).is_some()
            || !self.runs_using(id, key).is_empty()
    }

    /// Stands in for `Volumes::discard_moved`.
    fn discard_moved(&mut self, id: NodeId, key: &VolumeKey, generation: Generation) -> Option<bool> {
        if self.is_in_use(id, key) {
            return Some(true);
        }
        let Some(volume) = self.disk(id).plain.get(key) else { return Some(false) };
        if volume.arrived != Some(generation) {
            return Some(volume.generation >= generation);
        }
        self.working_disk(id).ok()?.plain.remove(key);
        self.report_storage(id);
        Some(false)
    }
}

impl Host {
    pub(super) fn is_alive_node(&self, node: NodeId) -> bool {
        self.with(|w| w.agents[&self.id].swim.alive().contains(&node))
    }

    /// Stops the tasks, copies the rows, and tells the target to install them.
    async fn copy_rest(&self, switch: &mut Switch) -> Result<(), Refusal> {
        let key = switch.key();
        switch.stop_tasks(self).await?;
        let rows =
            self.with(|w| Some(w.disk(self.id).plain.get(&key)?.rows.clone())).ok_or_else(unreachable)?;
        self.pause(random_in(1..500)).await;
        let generation = switch.allow_install(self).await?;
        let to = switch.to;
        let installed = self.ask(to, |w| {
            (!w.is_in_use(to, &key) && !w.disk(to).plain.contains_key(&key)).then_some(())?;
            let volume = PlainVolume { rows, generation, last_start: None, arrived: Some(generation) };
            w.writable_disk(to).ok()?.plain.insert(key.clone(), volume);
            w.report_storage(to);
            Some(())
        });
        installed.await.ok_or_else(unreachable)
    }

    async fn conclude(&self, mut switch: Switch) {
        let ending = loop {
            match switch.conclude(self).await {
                Ok(ending) => break ending,
                Err(_) => self.pause(1_000).await,
            }
        };
        self.with(|w| {
            w.log(|_| format!("n{} its move ends: {ending:?}", self.id.0));
            w.agent_storage(self.id).moving.remove(&switch.key());
            w.count_event(if matches!(ending, Ending::Moved { .. }) {
                "volume_moved"
            } else {
                "move_failed"
            });
        });
    }

    async fn commit_for_user(&self, command: Command) -> Result<(), Refusal> {
        for _ in 0..MAX_TRIES {
            match self.commit(command.clone(), |_| true).await {
                Some((Some(Answer::Refused(why)), _)) => return Err(why.into()),
                Some(_) => return Ok(()),
                None => self.pause(300).await,
            }
        }
        Err(no_quorum())
    }

    /// Changes the disk, and reports its volumes.
    fn change_disk(&self, change: impl FnOnce(&mut World) -> Result<(), DiskError>) -> Result<(), Refusal> {
        self.with(|w| change(w).map(|()| w.report_storage(self.id))).map_err(Refusal::failed)
    }
}

fn unreachable() -> Refusal {
    Refusal::new(ErrorCode::Unreachable, "the node does not respond", None)
}

fn no_quorum() -> Refusal {
    Refusal::new(ErrorCode::NoQuorum, "no placer responds", None)
}

fn job_key(name: JobName) -> JobKey {
    JobKey { owner: name.owner.unwrap(), name: name.name }
}

impl Source for Host {
    fn me(&self) -> NodeId {
        self.id
    }

    fn name(&self) -> String {
        format!("n{}", self.id.0)
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.is_alive_node(node)
    }

    fn now_ms(&self) -> u64 {
        now_ms()
    }

    async fn sleep(&self, millis: u64) {
        self.pause(millis).await;
    }

    fn ledger(&self) -> Arc<Ledger> {
        self.with(|w| w.local_ledger(self.id))
    }

    async fn catch_up(&self) {
        self.pull_ledger().await;
    }

    async fn holders(&self, key: &VolumeKey) -> Result<Vec<Holder>, Refusal> {
        for _ in 0..MAX_TRIES {
            match self.ask_placer(|w, placer| moves::holders(&w.agents[&placer].placer.core, key)).await {
                Some(holders) => return Ok(holders),
                None => self.pause(300).await,
            }
        }
        Err(no_quorum())
    }

    async fn stop(&self, _: &Principal, call: calls::Stop) -> Result<(), Refusal> {
        self.commit_for_user(Command::Stop { job: job_key(call.job), index: call.index }).await
    }

    async fn restart(&self, _: &Principal, call: calls::Restart) -> Result<(), Refusal> {
        self.commit_for_user(Command::Restart { job: job_key(call.job), index: call.index }).await
    }

    async fn ask_in_use(
        &self,
        node: NodeId,
        key: &VolumeKey,
        step: Step,
        _: Option<u64>,
    ) -> Result<bool, Refusal> {
        let response = self.ask(node, |w| match step {
            Step::Discard { generation } => w.discard_moved(node, key, generation),
            _ => Some(w.is_in_use(node, key)),
        });
        response.await.ok_or_else(unreachable)
    }

    async fn is_in_use(&self, key: &VolumeKey) -> Result<bool, Refusal> {
        Ok(self.with(|w| w.disabled_rule != Some(Rule::MoveAfterStop) && w.is_in_use(self.id, key)))
    }

    async fn local_volumes(&self, key: &VolumeKey) -> Result<LocalVolumes, Refusal> {
        let last_start = self.with(|w| w.disk(self.id).plain.get(key).map(|volume| volume.last_start));
        Ok(LocalVolumes {
            exist: last_start.is_some(),
            may_exist: last_start.is_some(),
            last_start: last_start.flatten(),
        })
    }

    async fn mark_used(&self, key: &VolumeKey, generation: Generation) -> Result<(), Refusal> {
        self.change_disk(|w| {
            if w.writable_disk(self.id)?.plain.contains_key(key) {
                w.mark_used(self.id, key, generation);
            }
            Ok(())
        })
    }

    async fn delete_volumes(&self, key: &VolumeKey) -> Result<(), Refusal> {
        self.change_disk(|w| w.working_disk(self.id).map(|disk| drop(disk.plain.remove(key))))
    }

    async fn write_move(&self, switch: Switch) -> Result<(), Refusal> {
        self.change_disk(|w| {
            w.writable_disk(self.id).map(|disk| drop(disk.moves.insert(switch.key(), switch)))
        })
    }

    async fn delete_move(&self, key: &VolumeKey) -> Result<(), Refusal> {
        self.change_disk(|w| w.working_disk(self.id).map(|disk| drop(disk.moves.remove(key))))
    }
}
