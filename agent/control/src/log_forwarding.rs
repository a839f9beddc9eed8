//! Sends the logs of this node's tasks to a receiver, by OTLP over HTTP (PROTOCOL log-forwarding).
//!
//! The log files are the only queue. The node holds one batch in memory, and moves its cursors after the receiver
//! has responded. A task therefore never waits for the receiver.

mod backlog;
mod lines;
mod otlp;
mod receiver;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_core::monitoring::alerts::messages::cell_name;
use agent_member::{
    cell::Cell,
    dir::read_json,
    identity::IdentityHandle,
    journal::{Journal, of_job},
    secrets::log_headers,
};
use agent_node::runner::Containers;
use api::EventRecord;
use host::{
    clock,
    private_files::{self, Flush},
    sync::locked,
};
use ledger::LogForwarding;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};
use tokio::{
    task::{JoinError, spawn_blocking},
    time::{Instant, sleep_until},
};

use self::{
    backlog::Backlog,
    otlp::{Sender, Task},
    receiver::{Failure, Receiver, Verdict},
};

const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// After a restart of the agent, the lines of about this period are sent again.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// A task that loses output all the time gets one event in this period.
const GAP_EVENT_INTERVAL: Duration = Duration::from_secs(60);
/// How long `covey cell doctor` mentions lost output.
const LOSS_WARNING_LIFETIME: Duration = Duration::from_secs(24 * 3600);
const GAP_EVENT: &str = "log_gap";

// The subjects of the warnings in `covey cell doctor`.
const CANNOT_FORWARD_LOGS: &str = "cannot forward logs";
const CANNOT_READ: &str = "cannot read logs to forward them";
const CANNOT_SAVE: &str = "cannot record which logs were forwarded";
const REJECTED: &str = "the receiver of logs has rejected lines";
const HAS_GAP: &str = "the forwarded logs have a gap";

#[derive(Clone)]
pub(crate) struct Forwarder {
    pub(crate) cell: Cell,
    pub(crate) identity: IdentityHandle,
    pub(crate) journal: Journal,
    pub(crate) containers: Arc<Containers>,
}

/// Everything in the ledger that the HTTP client depends on.
#[derive(PartialEq)]
struct Target {
    setting: LogForwarding,
    /// The ledger entry that last set the secret with the headers.
    headers_index: Option<u64>,
}

impl Forwarder {
    /// Forwards logs whenever the cell has a receiver. Without one, this loop has no timer and reads no file.
    pub(crate) async fn run(self) {
        let retained = &self.containers.storage.logs;
        loop {
            self.cell.wait_until(|| self.target().is_some()).await;
            let Some(target) = self.target() else {
                // The wait also ends when the ledger shuts down.
                sleep_until(Instant::now() + SCAN_INTERVAL).await;
                continue;
            };
            retained.start_forwarding();
            if let Err(error) = self.forward_to(target).await {
                return tracing::error!("log forwarding was interrupted: {error}");
            }
            self.journal.withdraw(CANNOT_FORWARD_LOGS);
            if self.target().is_none() {
                retained.stop_forwarding();
                for subject in [CANNOT_READ, CANNOT_SAVE, REJECTED, HAS_GAP] {
                    self.journal.withdraw(subject);
                }
            }
        }
    }

    fn target(&self) -> Option<Target> {
        let ledger = self.cell.state();
        let setting = ledger.settings.log_forwarding.clone()?;
        let secret = setting.headers.as_ref().and_then(|key| ledger.secrets.get(key));
        let headers_index = secret.map(|record| record.index);
        Some(Target { setting, headers_index })
    }

    /// Forwards logs until the target changes.
    async fn forward_to(&self, target: Target) -> Result<(), JoinError> {
        let bundles = self.containers.bundles.clone();
        let retained = self.containers.storage.logs.clone();
        let since_ms = target.setting.since_ms;
        let backlog = spawn_blocking(move || Backlog::open(bundles, retained, since_ms)).await?;
        let mut session = Session {
            forwarder: self.clone(),
            setting: target.setting.clone(),
            backlog: Arc::new(Mutex::new(backlog)),
            receiver: None,
            failures: 0,
            next_attempt: Instant::now(),
            next_gap_event: Instant::now(),
            last_loss: Instant::now(),
        };
        let mut next_save = Instant::now();
        while self.target().as_ref() == Some(&target) {
            session.scan().await?;
            let next_scan = Instant::now() + SCAN_INTERVAL;
            while session.send_batch().await? && Instant::now() < next_scan {}
            if Instant::now() >= next_save {
                session.save().await?;
                next_save = Instant::now() + SAVE_INTERVAL;
            }
            sleep_until(next_scan).await;
        }
        session.save().await
    }

    async fn connect(&self, setting: &LogForwarding) -> Result<Receiver, Failure> {
        let url = setting.url.clone();
        let mut headers = Vec::new();
        if setting.headers.is_some() {
            let fetched = log_headers::fetch(&self.cell, &self.identity, &url).await;
            headers = fetched.map_err(|refusal| Failure::new(refusal.message))?;
        }
        let created = spawn_blocking(move || Receiver::new(&url, &headers)).await;
        created.map_err(|error| Failure::new(error.to_string()))?
    }

    fn report_gap(&self, gap: Gap) {
        let text =
            format!("{} bytes of output were not forwarded: they were deleted first, or rejected", gap.bytes);
        match gap.task {
            Some(task) => self
                .journal
                .add(EventRecord { index: Some(task.index), ..of_job(GAP_EVENT, &task.job, text) }),
            None => self.journal.node(GAP_EVENT, text),
        }
        self.journal.warn_while(HAS_GAP, Some("`covey report events --kind log_gap` lists the tasks"));
    }
}

/// The state of forwarding to one target.
struct Session {
    forwarder: Forwarder,
    setting: LogForwarding,
    backlog: Arc<Mutex<Backlog>>,
    receiver: Option<Receiver>,
    /// The number of failed attempts in a row.
    failures: u32,
    next_attempt: Instant,
    next_gap_event: Instant,
    last_loss: Instant,
}

impl Session {
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Backlog) -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let backlog = self.backlog.clone();
        spawn_blocking(move || {
            let mut backlog = locked(&backlog);
            work(&mut backlog)
        })
        .await
    }

    async fn save(&self) -> Result<(), JoinError> {
        let saved = self.on_disk(Backlog::save).await?;
        self.forwarder.journal.warn_while(CANNOT_SAVE, saved.err());
        Ok(())
    }

    /// Updates the backlog and reports its gaps. This continues while the receiver is down.
    async fn scan(&mut self) -> Result<(), JoinError> {
        let scanned = self.on_disk(|backlog| backlog.scan(clock::now())).await?;
        let journal = &self.forwarder.journal;
        let read_error = locked(&self.backlog).read_error.take();
        journal.warn_while(CANNOT_READ, scanned.err().map(|error| error.to_string()).or(read_error));
        if Instant::now() >= self.next_gap_event {
            let gaps = locked(&self.backlog).take_unreported_gaps();
            for gap in gaps {
                self.forwarder.report_gap(gap);
                self.last_loss = Instant::now();
                self.next_gap_event = self.last_loss + GAP_EVENT_INTERVAL;
            }
        }
        if self.last_loss.elapsed() > LOSS_WARNING_LIFETIME {
            journal.withdraw(HAS_GAP);
            journal.withdraw(REJECTED);
        }
        Ok(())
    }

    /// Sends one batch if an attempt is due. Returns whether the next batch can follow at once.
    async fn send_batch(&mut self) -> Result<bool, JoinError> {
        if Instant::now() < self.next_attempt {
            return Ok(false);
        }
        let Some(mut receiver) = self.receiver.take() else {
            let connected = self.forwarder.connect(&self.setting).await;
            match connected {
                Ok(receiver) => {
                    self.receiver = Some(receiver);
                    self.note_success();
                }
                Err(failure) => self.back_off(&failure),
            }
            return Ok(self.receiver.is_some());
        };
        let has_sent = self.send_to(&mut receiver).await;
        self.receiver = Some(receiver);
        has_sent
    }

    async fn send_to(&mut self, receiver: &mut Receiver) -> Result<bool, JoinError> {
        let cell = &self.forwarder.cell;
        let sender = Sender { cell: cell_name(&cell.state()).to_owned(), node: cell.own_name() };
        let labels = sender.clone();
        let max_bytes = receiver.batch_bytes;
        let mut batch =
            self.on_disk(move |backlog| backlog.next_batch(&labels, max_bytes, clock::now())).await?;
        if batch.body.is_empty() {
            return Ok(false);
        }
        let verdict = match receiver.deliver(std::mem::take(&mut batch.body), &sender).await {
            Ok(verdict) => verdict,
            Err(failure) => {
                self.back_off(&failure);
                return Ok(false);
            }
        };
        self.note_success();
        locked(&self.backlog).complete(batch, matches!(verdict, Verdict::Rejected(_)));
        let url = &self.setting.url;
        let why = match verdict {
            Verdict::Accepted => return Ok(true),
            Verdict::Partial(count) => format!("{url} dropped {count} of a request's records"),
            Verdict::Rejected(status) => format!("{url} responded with {status}"),
        };
        self.forwarder.journal.warn_while(REJECTED, Some(format!("{why}; its own log says why")));
        self.last_loss = Instant::now();
        Ok(true)
    }

    fn note_success(&mut self) {
        self.failures = 0;
        self.forwarder.journal.withdraw(CANNOT_FORWARD_LOGS);
    }

    fn back_off(&mut self, failure: &Failure) {
        let mut jitter = [0u8];
        // Without randomness, the pause is merely the shortest one.
        let _ = SystemRandom::new().fill(&mut jitter);
        self.next_attempt = Instant::now() + failure.pause(self.failures, jitter[0]);
        // A single failure is normal, for example when the receiver has closed an idle connection.
        if self.failures > 0 {
            self.forwarder.journal.report_stuck(
                CANNOT_FORWARD_LOGS,
                format!("{}: {}; tasks are not affected", self.setting.url, failure.why),
            );
        }
        self.failures = self.failures.saturating_add(1);
    }
}

// What a node stores about its progress. A stale or lost file makes the node send lines again, but never skip any.

/// The gaps of further tasks are added up without a task.
const MAX_GAPS: usize = 100;

/// The contents of the file. Runs are identified by the names of their directories.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Cursors {
    /// When forwarding was turned on.
    since_ms: u64,
    runs: BTreeMap<String, Run>,
    /// The ended runs that have nothing left to send, and whose logs still exist.
    finished: BTreeSet<String>,
    gaps: Gaps,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Run {
    /// `None` if the log's origin is damaged.
    task: Option<Task>,
    has_ended: bool,
    /// For stdout and stderr.
    streams: [Cursor; 2],
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Cursor {
    /// Each byte before this offset was delivered, or is counted in a gap.
    sent: u64,
    /// The highest end offset that the stream was seen to have.
    end: u64,
    /// When `end` last grew, on the monotonic clock.
    #[serde(skip)]
    grew_ms: u64,
}

/// Output that will never reach the receiver.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Gap {
    task: Option<Task>,
    bytes: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Gaps {
    /// The gaps that the receiver has not been told about.
    unsent: Vec<Gap>,
    /// The gaps that have no event yet.
    unreported: Vec<Gap>,
}

impl Gaps {
    /// Moves `cursor` forward to `offset`, and counts the bytes in between as lost.
    fn skip(&mut self, task: Option<&Task>, cursor: &mut Cursor, offset: u64) {
        if offset <= cursor.sent {
            return;
        }
        let bytes = offset - cursor.sent;
        cursor.sent = offset;
        for gaps in [&mut self.unsent, &mut self.unreported] {
            let task = task.filter(|_| gaps.len() < MAX_GAPS);
            match gaps.iter().position(|gap| gap.task.as_ref() == task) {
                Some(known) => gaps[known].bytes += bytes,
                None => gaps.push(Gap { task: task.cloned(), bytes }),
            }
        }
    }
}

impl Cursors {
    /// Reads the file, unless it is from an earlier period of forwarding.
    fn load(path: &Path, since_ms: u64) -> Cursors {
        let stored = read_json::<Cursors>(path, "a list of log positions").unwrap_or_else(|error| {
            tracing::warn!("logs will be forwarded again: {error}");
            None
        });
        stored
            .filter(|stored| stored.since_ms == since_ms)
            .unwrap_or(Cursors { since_ms, ..Cursors::default() })
    }

    fn save(&self, path: &Path) -> io::Result<()> {
        private_files::replace(path, &serde_json::to_vec(self)?, Flush::Yes)
    }
}
