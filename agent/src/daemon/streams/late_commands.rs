//! Holds back a command until this node's copy of the ledger has the entry that the command needs
//! (PROTOCOL forget-after-commit).

use std::{mem::replace, time::Duration};

use tokio::{sync::watch, time::timeout};
use wire::{PlacerCommand, ToAgent};

/// The longest that a command is held back, so that a node that cannot write its ledger copy still deletes
/// its records. A session with a lost placer ends long before this.
const MAX_DELAY: Duration = Duration::from_secs(120);

/// Delivers the message, but delays its command until `applied`, the last index of the ledger copy, has
/// reached the required entry.
pub(crate) fn deliver(
    mut message: ToAgent,
    mut applied: watch::Receiver<u64>,
    tell: impl Fn(ToAgent) + Send + 'static,
) {
    let needed = message.needs_entry;
    if needed <= *applied.borrow() {
        return tell(message);
    }
    // Deliver the rest of the message now, because service changes must stay in order.
    let late = ToAgent::new(message.session, replace(&mut message.command, PlacerCommand::Heartbeat));
    tell(message);
    tokio::spawn(async move {
        // After the timeout, the command is deliberately delivered without the entry.
        let _ = timeout(MAX_DELAY, async { drop(applied.wait_for(|index| *index >= needed).await) }).await;
        tell(late);
    });
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use model::ids::{TaskKey, Uid};
    use tokio::{sync::mpsc::unbounded_channel, task::yield_now};

    use super::*;

    #[tokio::test]
    async fn a_success_is_forgotten_only_when_the_copy_has_it() {
        let (sender, mut told) = unbounded_channel();
        let applied = watch::Sender::new(4);
        let forget = PlacerCommand::Forget { key: TaskKey { uid: Uid::default(), index: 0 } };
        let session = wire::SessionId { placer: 1, agent: 2 };
        let message = ToAgent { needs_entry: 6, ..ToAgent::new(session, forget.clone()) };
        deliver(message, applied.subscribe(), move |message| sender.send(message.command).unwrap());
        assert_eq!(told.recv().await, Some(PlacerCommand::Heartbeat));
        applied.send_replace(5);
        yield_now().await;
        assert!(told.is_empty());
        applied.send_replace(6);
        assert_eq!(told.recv().await, Some(forget));
    }
}
