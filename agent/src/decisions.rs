//! The record of the decisions that this node has made as the placer (docs/replay.md). The placer's loop hands them over, and never
//! waits: while the writer is behind or the disk is short, decisions are only counted.

pub mod file;
mod store;
#[cfg(test)]
mod tests;

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use agent_core::{decision::Decision, place::PlacerCore};
use host::ticks::tick;
use tokio::{
    sync::{
        mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
        oneshot,
    },
    task::spawn_blocking,
    time::{sleep, timeout},
};

pub(crate) use self::store::segments_between;
use self::store::{Limits, Store};
use crate::{journal::Journal, recording::spare_bytes};

/// The directory in the data directory.
pub(crate) const DIRECTORY: &str = "decisions";
/// Recording pauses while so much waits for the writer, by `Decision::weight`. A unit is a few kilobytes.
const MAX_QUEUED_WEIGHT: usize = 30_000;
/// The pause after a write. Decisions that are written together are compressed far better. A crash loses those of this time.
const WRITE_INTERVAL: Duration = Duration::from_millis(500);
/// How often the free space is looked at while there is a record, and a write is tried again.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long a reader waits for the newest decisions.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

enum Message {
    Write(Vec<Decision>, usize),
    Flush(oneshot::Sender<()>),
}

/// What the writer tells the placer's loop.
#[derive(Default)]
struct Signals {
    queued_weight: AtomicUsize,
    is_stopped: AtomicBool,
    wants_segment: AtomicBool,
}

/// The handle of the writer.
#[derive(Clone)]
pub(crate) struct Recorder {
    directory: PathBuf,
    inbox: UnboundedSender<Message>,
    signals: Arc<Signals>,
}

impl Recorder {
    /// `data`: the data directory. `node`: this node's name.
    pub(crate) fn start(data: &Path, node: &str, journal: Journal) -> Recorder {
        let ((inbox, messages), directory) = (unbounded_channel(), data.join(DIRECTORY));
        let store = Store::new(directory.clone(), node, Limits::default(), spare_bytes(data));
        let signals = Arc::<Signals>::default();
        tokio::spawn(write(store, messages, signals.clone(), journal));
        Recorder { directory, inbox, signals }
    }

    /// Tells the core what to record of its next decisions.
    pub(crate) fn prepare(&self, core: &mut PlacerCore) {
        let Signals { queued_weight, is_stopped, wants_segment } = &*self.signals;
        core.pause_recording(is_stopped.load(Relaxed) || queued_weight.load(Relaxed) > MAX_QUEUED_WEIGHT);
        if wants_segment.swap(false, Relaxed) {
            core.begin_segment();
        }
    }

    /// Takes the decisions that the core has made.
    pub(crate) fn collect(&self, core: &mut PlacerCore) {
        let decisions = core.take_decisions();
        if !decisions.is_empty() {
            let weight = decisions.iter().map(Decision::weight).sum();
            self.signals.queued_weight.fetch_add(weight, Relaxed);
            let _ = self.inbox.send(Message::Write(decisions, weight));
        }
    }

    /// The directory of the record, once it has all decisions that were made so far.
    pub(crate) async fn flushed(&self) -> PathBuf {
        let (done, is_done) = oneshot::channel();
        let _ = self.inbox.send(Message::Flush(done));
        let _ = timeout(FLUSH_TIMEOUT, is_done).await;
        self.directory.clone()
    }
}

/// Runs until all handles are dropped. Without a record it has no timer.
async fn write(
    mut store: Store,
    mut inbox: UnboundedReceiver<Message>,
    signals: Arc<Signals>,
    journal: Journal,
) {
    let (mut messages, mut last_error) = (Vec::new(), None);
    loop {
        let (mut decisions, mut weight, mut readers) = (Vec::new(), 0, Vec::new());
        for message in messages.drain(..) {
            match message {
                Message::Write(mut more, heavier) => {
                    decisions.append(&mut more);
                    weight += heavier;
                }
                Message::Flush(reader) => readers.push(reader),
            }
        }
        let written = spawn_blocking(move || (store.write(decisions), store));
        let Ok((result, returned)) = written.await else { return };
        store = returned;
        signals.queued_weight.fetch_sub(weight, Relaxed);
        signals.is_stopped.store(result.is_err(), Relaxed);
        signals.wants_segment.fetch_or(store.take_wish_for_segment(), Relaxed);
        readers.into_iter().for_each(|reader| _ = reader.send(()));
        // A short disk has its own finding in `covey doctor`.
        if let Err(error) = &result
            && error.kind() != std::io::ErrorKind::StorageFull
            && last_error.replace(error.kind()) != Some(error.kind())
        {
            journal.warn(format!(
                "cannot record the placer's decisions in {DIRECTORY}/ of the data directory: {error}"
            ));
        }
        if weight > 0 && signals.queued_weight.load(Relaxed) < MAX_QUEUED_WEIGHT / 4 {
            sleep(WRITE_INTERVAL).await;
        }
        tokio::select! {
            count = inbox.recv_many(&mut messages, usize::MAX) => if count == 0 { return },
            () = tick(DISK_CHECK_INTERVAL), if result.is_err() || store.can_give_way() => {}
        }
    }
}
