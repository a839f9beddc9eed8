//! Keeps the SYNs for sleeping tasks, and replays them as soon as the core lifts a trap.
//!
//! Losing a SYN only delays its connection, because the client sends it again after a second.

use std::{collections::BTreeMap, io, time::Duration};

use agent_core::{
    event::{Event, SleeperEvent, WaitingClients},
    record::CopyId,
};
use agent_member::handles::node_handle::NodeHandle;
use oci_network::{Syn, Trap};
use tokio::{
    io::unix::AsyncFd,
    sync::{oneshot, watch},
    time::sleep,
};

use super::targets;
use crate::network::status::Sleepers;

/// The maximum number of SYNs that are kept for one task.
const MAX_WAITING: usize = 256;
/// At most this many messages are read before a pause, so that a flood cannot occupy the agent.
const MAX_BATCH: usize = 128;
const BATCH_PAUSE: Duration = Duration::from_millis(2);

struct Waker {
    trap: AsyncFd<Trap>,
    node: NodeHandle,
    /// The SYNs for each task, oldest first.
    waiting: BTreeMap<CopyId, Vec<Syn>>,
}

pub(super) async fn run(
    opened: oneshot::Receiver<AsyncFd<Trap>>,
    mut list: watch::Receiver<Option<Sleepers>>,
    node: NodeHandle,
) {
    let Ok(trap) = opened.await else { return };
    let mut waker = Waker { trap, node, waiting: BTreeMap::new() };
    loop {
        let caught = tokio::select! {
            change = list.changed() => match change {
                Ok(()) => Vec::new(),
                Err(_) => return,
            },
            caught = receive(&waker.trap) => caught,
        };
        // The list is read after the SYNs, so it is at least as new as the rules that trapped them.
        let sleepers = list.borrow_and_update().clone().unwrap_or_default();
        waker.keep(caught, &sleepers);
        waker.release(&sleepers).await;
        sleep(BATCH_PAUSE).await;
    }
}

/// Waits for the next batch of SYNs.
async fn receive(trap: &AsyncFd<Trap>) -> Vec<Syn> {
    let mut caught = Vec::new();
    let Ok(mut ready) = trap.readable().await else { return caught };
    for _ in 0..MAX_BATCH {
        match trap.get_ref().receive() {
            Ok(more) => caught.extend(more),
            Err(error) => {
                if error.kind() != io::ErrorKind::WouldBlock {
                    tracing::debug!("cannot receive the connections of sleeping tasks: {error}");
                }
                ready.clear_ready();
                break;
            }
        }
    }
    caught
}

impl Waker {
    /// Adds SYNs to those that wait, and tells the core about the first one for each task.
    fn keep(&mut self, caught: Vec<Syn>, sleepers: &Sleepers) {
        let mut owners: BTreeMap<oci_network::Sleeper, CopyId> = BTreeMap::new();
        for (copy, sleeper) in sleepers.iter() {
            owners.extend(targets(sleeper).into_iter().map(|target| (target, *copy)));
        }
        for syn in caught {
            let Some(&copy) = owners.get(&syn.sleeper) else {
                // The task is no longer a sleeper, and its rules are about to be removed.
                log_failure(&syn, self.trap.get_ref().replay(&syn));
                continue;
            };
            let waiting = self.waiting.entry(copy).or_default();
            if waiting.is_empty() {
                self.node.tell(Event::Sleeper { copy, event: SleeperEvent::ClientWaiting });
            }
            waiting.retain(|other| other.client != syn.client || other.server != syn.server);
            if waiting.len() == MAX_WAITING {
                tracing::debug!(
                    "more than {MAX_WAITING} clients wait for {}, so the oldest must retry",
                    syn.server
                );
                waiting.remove(0);
            }
            waiting.push(syn);
        }
    }

    /// Releases the SYNs of the tasks that no longer have a trap.
    async fn release(&mut self, sleepers: &Sleepers) {
        for (copy, mut waiting) in std::mem::take(&mut self.waiting) {
            let decision = match sleepers.get(&copy) {
                Some(sleeper) => {
                    // A task on the host network gets a new port if another program has taken the old one.
                    let current = targets(sleeper);
                    waiting.retain(|syn| current.contains(&syn.sleeper));
                    if sleeper.trap.is_some() {
                        self.waiting.insert(copy, waiting);
                        continue;
                    }
                    Some(WaitingClients::Connect)
                }
                None => self.node.read(move |core| core.waiting_clients_of(copy)).await,
            };
            let trap = self.trap.get_ref();
            for syn in &waiting {
                match decision {
                    Some(WaitingClients::Connect) => log_failure(syn, trap.replay(syn)),
                    Some(WaitingClients::Refuse) => log_failure(syn, trap.refuse(syn)),
                    Some(WaitingClients::LetRetry) | None => {}
                }
            }
        }
    }
}

fn log_failure(syn: &Syn, sent: io::Result<()>) {
    if let Err(error) = sent {
        tracing::debug!("cannot resume the connection from {} to {}: {error}", syn.client, syn.server);
    }
}
