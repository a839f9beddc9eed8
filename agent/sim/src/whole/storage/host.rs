//! How the loops of an agent reach the world and the other nodes.

use std::time::Duration;

use ledger::{Answer, Command, Entry};
use model::ids::NodeId;

use crate::{
    cell::propose,
    runtime::sleep,
    whole::world::{SharedWorld, World},
};

/// How long a request waits for a response that does not come.
const TIMEOUT_MS: u64 = 500;

/// One node, as seen by a task in its agent's group. Such a task ends with the agent.
#[derive(Clone)]
pub(super) struct Host {
    world: SharedWorld,
    pub(super) id: NodeId,
}

impl Host {
    pub(super) fn new(world: &World, id: NodeId) -> Host {
        Host { world: world.weak().upgrade().unwrap(), id }
    }

    pub(super) fn with<T>(&self, work: impl FnOnce(&mut World) -> T) -> T {
        work(&mut self.world.lock().unwrap())
    }

    pub(super) async fn pause(&self, millis: u64) {
        sleep(Duration::from_millis(millis)).await;
    }

    /// Returns whether a message has arrived. If not, its sender has waited for the timeout.
    async fn transmit(&self, from: NodeId, to: NodeId) -> bool {
        let net = self.with(|w| w.net.clone());
        let has_arrived =
            from == to || net.transmit(from, to).await && self.with(|w| w.agents.contains_key(&to));
        if !has_arrived {
            self.pause(TIMEOUT_MS).await;
        }
        has_arrived
    }

    /// Lets the agent of `node` respond. Returns `None` if it refuses, or if the request or the response is lost.
    pub(super) async fn ask<T>(
        &self,
        node: NodeId,
        respond: impl FnOnce(&mut World) -> Option<T>,
    ) -> Option<T> {
        self.transmit(self.id, node).await.then_some(())?;
        let response = self.with(respond)?;
        self.transmit(node, self.id).await.then_some(response)
    }

    /// Like [`Host::ask`], for the node that this one takes for the placer. It responds only while it acts as such.
    pub(super) async fn ask_placer<T>(
        &self,
        respond: impl FnOnce(&mut World, NodeId) -> Option<T>,
    ) -> Option<T> {
        let placer = self.with(|w| w.placer_of(self.id))?;
        self.ask(placer, |w| w.agents[&placer].placer.lease.activation().and_then(|_| respond(w, placer)))
            .await
    }

    /// Returns whether the node's ledger now has all that the placer's had.
    pub(super) async fn pull_ledger(&self) -> bool {
        let Some(ledger) = self.ask_placer(|w, placer| Some(w.ledger(placer))).await else { return false };
        self.with(|w| {
            let agent = w.agent_storage(self.id);
            if ledger.applied > agent.pulled.applied {
                agent.pulled = ledger;
            }
        });
        true
    }

    /// Sends a command to the placer, which proposes it if `admits` agrees. Returns the ledger's answer, if there is
    /// one, and the placer's ledger afterwards.
    pub(super) async fn commit(
        &self,
        command: Command,
        admits: impl FnOnce(&ledger::Ledger) -> bool,
    ) -> Option<(Option<Answer>, std::sync::Arc<ledger::Ledger>)> {
        let placer = self.with(|w| w.placer_of(self.id))?;
        self.transmit(self.id, placer).await.then_some(())?;
        let (raft, view) =
            self.with(|w| (w.agents[&placer].placer.raft.clone(), w.agents[&placer].placer.view.clone()));
        let entry = Entry::new(None, self.with(|w| w.machines[&placer].now().wall_ms), command);
        let answer = if admits(&view.ledger()) { Some(propose(&raft, &entry).await?) } else { None };
        let ledger = view.ledger();
        self.transmit(placer, self.id).await.then_some((answer, ledger))
    }
}
