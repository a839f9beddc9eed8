//! The thread that owns the history files, and its handle. Recording never waits for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use api::EventRecord;
use host::{clock, sync::locked};
use model::ids::NodeId;
use tokio::sync::{Semaphore, oneshot, watch};
use wire::observe::{
    history::{Answer, Batch, FileId, Position, Query},
    sql::{DailySum, Page, PageRequest},
};

use crate::{
    directory::{Directory, SpareBytes},
    error::{Error, Result},
    sampler::Slot,
};

/// How long events and slots are buffered, so that several share a transaction.
const EVENT_DELAY: Duration = Duration::from_millis(200);
const SLOT_DELAY: Duration = Duration::from_secs(21);
/// The maximum delay of an event while more keep arriving, for example when a large job starts.
const MAX_EVENT_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of buffered events and slots. Users can generate events faster than a slow disk can
/// write them.
const MAX_PENDING: usize = 12_000;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3_600);
/// The minimum interval between two batches from one node.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);

enum Job {
    Event(Box<EventRecord>),
    Slot(Slot),
    /// Runs a closure on the directory. If the flag is set, buffered data is written first.
    Call(bool, Box<dyn FnOnce(&mut Directory) + Send>),
    Close(oneshot::Sender<()>),
}

/// A handle of the history; cheap to clone.
#[derive(Clone)]
pub struct History {
    jobs: mpsc::Sender<Job>,
    pending: Arc<AtomicUsize>,
    /// Admits one query at a time to the thread's queue, so that writes and replication wait for at most one.
    queries: Arc<Semaphore>,
    /// The nodes whose batches are being stored.
    senders: Arc<Mutex<BTreeSet<NodeId>>>,
    written: watch::Receiver<()>,
}

impl History {
    /// Opens the files in a directory, and starts the history thread. Unusable files produce warnings.
    /// Also returns the sequence number of the last event that an earlier agent has recorded, or zero.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn open(path: &Path, me: NodeId, name: &str, spare: SpareBytes) -> std::io::Result<(History, u64)> {
        let directory = Directory::open(path, me, name, spare);
        let last_seq = directory.of(me).last().map_or(0, |(_, file)| file.position.event);
        let (jobs, inbox) = mpsc::channel();
        let (wrote, written) = watch::channel(());
        let pending = Arc::<AtomicUsize>::default();
        let (events, slots, due, expired) = Default::default();
        let writer = Writer { directory, events, slots, due, expired, pending: pending.clone(), wrote };
        thread::Builder::new()
            .name("history".into())
            .spawn(move || host::supervision::span("history").in_scope(|| writer.run(&inbox)))?;
        let queries = Arc::new(Semaphore::new(1));
        let senders = Arc::default();
        Ok((History { jobs, pending, queries, senders, written }, last_seq))
    }

    /// Records an event, or drops it if the write buffer is full.
    pub fn add_event(&self, event: EventRecord) {
        self.add(Job::Event(Box::new(event)));
    }

    /// Records the usage in a slot, or drops it if the write buffer is full.
    pub fn add_slot(&self, slot: Slot) {
        self.add(Job::Slot(slot));
    }

    fn add(&self, job: Job) {
        if self.pending.fetch_add(1, Relaxed) >= MAX_PENDING || self.jobs.send(job).is_err() {
            self.pending.fetch_sub(1, Relaxed);
        }
    }

    /// Runs `work` on the history thread. Returns `None` if the history is closed.
    async fn call<T: Send + 'static>(
        &self,
        flush: bool,
        work: impl FnOnce(&mut Directory) -> T + Send + 'static,
    ) -> Option<T> {
        let (reply, result) = oneshot::channel();
        let job = Job::Call(flush, Box::new(move |directory| drop(reply.send(work(directory)))));
        self.jobs.send(job).ok()?;
        result.await.ok()
    }

    /// Runs a query on everything that this node has recorded so far, and lists the copies that it holds. If
    /// `copy` is set, queries only that copy.
    pub async fn read(&self, query: Query, copy: Option<FileId>) -> Answer {
        self.query(true, move |directory| Ok(directory.read(&query, copy))).await.unwrap_or_default()
    }

    /// Runs `work` on the history thread, after any earlier query has finished.
    async fn query<T: Send + 'static>(
        &self,
        flush: bool,
        work: impl FnOnce(&mut Directory) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let turn = self.queries.clone().acquire_owned().await;
        let work = move |directory: &mut Directory| {
            let _turn = turn;
            work(directory)
        };
        self.call(flush, work).await.unwrap_or(Err(Error::Refused("the agent is shutting down")))
    }

    /// Returns the next page of a scan. The daily sums are brought up to date before their first page is
    /// read.
    ///
    /// # Errors
    /// Fails if the request is invalid, or if the file is missing or unreadable.
    pub async fn page(&self, request: PageRequest) -> Result<Page> {
        if request.file.is_none() && request.from.is_none() {
            self.sum_days().await;
        }
        self.query(false, move |directory| directory.page(&request)).await
    }

    /// Adds all new minutes to the daily sums, yielding to other work after each day.
    pub async fn sum_days(&self) {
        while let Ok(true) = self.query(false, |directory| Ok(directory.sum_next_day())).await {}
    }

    /// Deletes daily sums that are older than a year.
    pub async fn expire_days(&self, now_s: u64) {
        self.call(false, move |directory| directory.expire_days(now_s)).await;
    }

    /// The nodes of which this node has daily sums.
    pub async fn summed_nodes(&self) -> Vec<NodeId> {
        self.call(false, Directory::summed_nodes).await.unwrap_or_default()
    }

    /// Returns one batch of a node's daily sums, starting at offset `skipped`.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn sums_of(&self, node: NodeId, skipped: usize) -> Result<Vec<DailySum>> {
        self.query(false, move |directory| directory.sums_of(node, skipped)).await
    }

    /// Stores daily sums received from another node.
    ///
    /// # Errors
    /// Fails if the sums are invalid or too many, or if they cannot be written.
    pub async fn store_sums(&self, sums: Vec<DailySum>) -> Result<()> {
        self.query(false, move |directory| directory.store_sums(&sums)).await
    }

    /// Returns a receiver that is notified whenever this node writes rows of its own.
    pub fn written(&self) -> watch::Receiver<()> {
        self.written.clone()
    }

    /// Returns the next rows for a keeper, given its position for each file number. Returns `None` if it is
    /// up to date.
    pub async fn next_batch(&self, known: BTreeMap<u64, Position>) -> Option<Batch> {
        self.call(false, move |directory| directory.next_batch(&known)).await?
    }

    /// Appends a batch to the copy of a node's file, and returns the copy's position. This method is not
    /// cancel-safe.
    ///
    /// # Errors
    /// Fails if the node's previous batch is still in progress, or if the batch is invalid or cannot be
    /// written.
    pub async fn store(
        &self,
        node: NodeId,
        name: String,
        batch: Batch,
        alive: BTreeSet<NodeId>,
    ) -> Result<Position> {
        if !locked(&self.senders).insert(node) {
            return Err(Error::Refused("it stores one batch at a time"));
        }
        let position = self.call(false, move |directory| directory.store(node, &name, batch, &alive)).await;
        tokio::time::sleep(BATCH_INTERVAL).await;
        locked(&self.senders).remove(&node);
        position.unwrap_or(Err(Error::Refused("the agent is shutting down")))
    }

    /// Deletes history if the disk is short of space.
    pub async fn give_way(&self) {
        self.call(false, Directory::give_way).await;
    }

    /// The problems since the last call.
    pub async fn take_warnings(&self) -> BTreeSet<String> {
        self.call(false, |directory| std::mem::take(&mut directory.warnings)).await.unwrap_or_default()
    }

    /// Writes all buffered data.
    pub async fn flush(&self) {
        self.call(true, |_| ()).await;
    }

    /// Writes all buffered data, and stops the thread. Later events are dropped.
    pub async fn close(&self) {
        let (reply, closed) = oneshot::channel();
        // Sending fails only if the thread has already stopped.
        let _ = self.jobs.send(Job::Close(reply));
        // The thread signals completion by dropping the sender, so an error is expected.
        let _ = closed.await;
    }
}

struct Writer {
    directory: Directory,
    events: Vec<EventRecord>,
    slots: Vec<Slot>,
    /// When the buffered events and slots must be written.
    due: Option<Instant>,
    expired: Option<Instant>,
    pending: Arc<AtomicUsize>,
    wrote: watch::Sender<()>,
}

impl Writer {
    fn run(mut self, inbox: &mpsc::Receiver<Job>) {
        let mut quiet_at = Instant::now();
        loop {
            let due = self.due.map(|due| if self.events.is_empty() { due } else { due.min(quiet_at) });
            let wait = due.map_or(EXPIRY_INTERVAL, |due| due.saturating_duration_since(Instant::now()));
            match inbox.recv_timeout(wait) {
                Ok(Job::Event(event)) => {
                    self.events.push(*event);
                    self.write_within(MAX_EVENT_DELAY);
                    quiet_at = Instant::now() + EVENT_DELAY;
                }
                Ok(Job::Slot(slot)) => {
                    self.slots.push(slot);
                    self.write_within(SLOT_DELAY);
                }
                Ok(Job::Call(flush, work)) => {
                    if flush || wait.is_zero() {
                        self.write();
                    }
                    work(&mut self.directory);
                }
                Ok(Job::Close(_answered_when_dropped)) => {
                    self.write();
                    return drop(self);
                }
                Err(RecvTimeoutError::Timeout) => self.write(),
                Err(RecvTimeoutError::Disconnected) => return self.write(),
            }
        }
    }

    fn write_within(&mut self, delay: Duration) {
        let due = Instant::now() + delay;
        self.due = Some(self.due.map_or(due, |earlier| earlier.min(due)));
    }

    fn write(&mut self) {
        if self.due.take().is_none() {
            return;
        }
        let events = std::mem::take(&mut self.events);
        let slots = std::mem::take(&mut self.slots);
        self.directory.give_way();
        self.directory.record(&events, &slots);
        self.pending.fetch_sub(events.len() + slots.len(), Relaxed);
        self.wrote.send_replace(());
        if !slots.is_empty() && self.expired.is_none_or(|at| at.elapsed() >= EXPIRY_INTERVAL) {
            self.expired = Some(Instant::now());
            self.directory.expire(clock::now().wall_ms / 1000);
        }
    }
}
