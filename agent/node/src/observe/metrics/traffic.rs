//! The access log and the request metrics of this node's proxy, and queries for those of all public nodes.

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use agent_core::{
    event::RunId,
    monitoring::metrics::{
        load::Sample,
        traffic::{
            Traffic,
            exposition::{Exposition, lost_bytes},
            parse,
        },
    },
    network::{
        domains::proxy,
        services::{LocalServices, ServiceList},
    },
};
use agent_member::cell::Cell;
use host::{clock, sync::locked};
use model::ids::{JobKey, NodeId};
use oci::bundle::{
    Stream,
    logs::{self as segments, Position},
};
use tokio::{sync::watch, task::spawn_blocking, time::sleep};
use wire::{
    observe::traffic::{AccessPage, AccessQuery, CellTraffic, NodeTraffic},
    peer_request::monitoring,
};

use crate::{eviction::Snapshots, runner::Containers, storage::logs};

/// How long to wait for a public node's counters.
const COUNTERS_TIMEOUT: Duration = Duration::from_secs(2);

/// What this node knows about the requests for domains.
#[derive(Default)]
pub struct ProxyTraffic {
    own: Mutex<Traffic>,
    public_nodes: Mutex<BTreeSet<NodeId>>,
}

impl ProxyTraffic {
    /// Returns the nodes that have a task of the proxy.
    pub fn public_nodes(&self) -> BTreeSet<NodeId> {
        locked(&self.public_nodes).clone()
    }

    /// Returns a part of a job's access log on this node.
    pub fn page(&self, job: &JobKey, query: AccessQuery) -> AccessPage {
        locked(&self.own).page(job, query)
    }

    /// Returns the number of a job's requests on this node so far, in thousandths.
    pub(super) fn requests_milli(&self, job: &JobKey) -> Sample {
        locked(&self.own).requests_milli(job)
    }

    /// Returns a job's counters on this node.
    pub fn of_node(&self, cell: &Cell, job: &JobKey) -> NodeTraffic {
        let counters = locked(&self.own).counters(job, clock::now().wall_ms);
        NodeTraffic { node: cell.me(), ..counters }
    }

    /// Collects a job's counters from all public nodes. This needs no placer, but only a full node may ask others.
    pub async fn of_cell(&self, cell: &Cell, job: &JobKey) -> CellTraffic {
        let mut all = CellTraffic::default();
        let mut missing = self.public_nodes();
        if missing.remove(&cell.me()) {
            all.nodes.push(self.of_node(cell, job));
        }
        let alive: Vec<NodeId> = missing.iter().copied().filter(|node| cell.peers.is_alive(*node)).collect();
        let request = monitoring::ask::Traffic { job: job.clone() };
        let mut asked = cell.peers.ask_each(alive, &request, COUNTERS_TIMEOUT);
        while let Some((node, response)) = asked.next().await {
            if let Ok(counters) = response {
                missing.remove(&node);
                all.nodes.push(NodeTraffic { node, ..counters });
            }
        }
        all.missing = missing.into_iter().map(|node| cell.name(node)).collect();
        all
    }

    /// Renders this node's counters for Prometheus. The text is empty unless the node is public.
    pub fn exposition(&self, cell: &Cell) -> String {
        if !self.public_nodes().contains(&cell.me()) {
            return String::new();
        }
        let node = cell.own_name();
        let mut page = Exposition::default();
        let jobs = locked(&self.own).jobs();
        for job in jobs {
            page.add(&node, &job, &self.of_node(cell, &job).series);
        }
        let lost = locked(&self.own).lost_bytes;
        [page.finish(), lost_bytes(&node, lost)].concat()
    }
}

// Follows the stdout of this node's proxy. The container's waiter writes it to files of a bounded size, so the proxy
// never waits for the agent.

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_BATCH_BYTES: usize = 256 << 10;
/// How much of the proxy's earlier output a new agent reads to refill the access logs.
const MAX_REPLAY_BYTES: u64 = 8 << 20;
/// After a batch, the reader pauses for this multiple of the time that it took. It thus uses at most a fifth of a core.
const PAUSE_FACTOR: u32 = 4;

/// Reads the proxy's output until the node's loop ends. No timer runs on a node without a proxy.
pub(crate) async fn run(
    traffic: Arc<ProxyTraffic>,
    containers: Arc<Containers>,
    tasks: Snapshots,
    mut services: watch::Receiver<LocalServices>,
) {
    *locked(&traffic.own) = Traffic::new(clock::now().wall_ms);
    let job = proxy::key();
    let mut reader =
        Reader { traffic: traffic.clone(), containers, tasks, list: Arc::default(), cursor: None };
    loop {
        let list = services.borrow_and_update().list.clone();
        *locked(&traffic.public_nodes) = list
            .get(&job)
            .into_iter()
            .flat_map(|service| &service.members)
            .map(|member| member.node)
            .collect();
        let has_proxy = !services.borrow().tasks_of(&job).is_empty();
        if !has_proxy {
            if services.changed().await.is_err() {
                return;
            }
            continue;
        }
        let step = spawn_blocking(move || {
            let begun = Instant::now();
            let has_more = reader.step(list);
            let pause = begun.elapsed() * PAUSE_FACTOR;
            (reader, if has_more { pause } else { pause.max(POLL_INTERVAL) })
        });
        let Ok((returned, pause)) = step.await else { return };
        reader = returned;
        sleep(pause).await;
    }
}

struct Reader {
    traffic: Arc<ProxyTraffic>,
    containers: Arc<Containers>,
    tasks: Snapshots,
    /// The service list of the previous step.
    list: Arc<ServiceList>,
    cursor: Option<Cursor>,
}

/// The first unread byte of the proxy's output.
#[derive(Clone, Copy)]
struct Cursor {
    run: RunId,
    offset: u64,
}

impl Reader {
    /// Records one batch of requests. Returns whether more are waiting.
    fn step(&mut self, list: Arc<ServiceList>) -> bool {
        if !Arc::ptr_eq(&self.list, &list) {
            locked(&self.traffic.own).follow(&list);
            self.list = list;
        }
        let lines = self.read_lines();
        let read_ms = clock::now().mono_ms;
        if lines.is_empty() {
            locked(&self.traffic.own).read_ms = read_ms;
            self.find_run();
            return false;
        }
        let requests = lines.split(|byte| *byte == b'\n').filter_map(parse).collect();
        let mut own = locked(&self.traffic.own);
        own.record(requests, &self.list);
        own.read_ms = read_ms;
        lines.len() > MAX_BATCH_BYTES / 2
    }

    /// Reads the next lines, and advances the cursor. After an error, the next step tries again.
    fn read_lines(&mut self) -> Vec<u8> {
        let Some(Cursor { run, offset }) = self.cursor else { return Vec::new() };
        let dir = self.log_of(run);
        // The end is determined first, so that a chunk can only fall short of it at a gap or at the size limit.
        let Ok([end, _]) = segments::end_offsets(&dir) else { return Vec::new() };
        if end <= offset {
            return Vec::new();
        }
        let Ok(mut chunk) = segments::read(&dir, Stream::Stdout, Position::Offset(offset), MAX_BATCH_BYTES)
        else {
            return Vec::new();
        };
        match chunk.bytes.iter().rposition(|byte| *byte == b'\n') {
            Some(last) => chunk.bytes.truncate(last + 1),
            // The line is still being written.
            None if chunk.offset + chunk.bytes.len() as u64 >= end => chunk.bytes.clear(),
            // The line is damaged, and the parser will skip it.
            None => {}
        }
        locked(&self.traffic.own).lost_bytes += chunk.dropped;
        self.cursor = Some(Cursor { run, offset: chunk.offset + chunk.bytes.len() as u64 });
        chunk.bytes
    }

    /// Moves the cursor to the proxy's current run, if the run that it was reading has ended.
    fn find_run(&mut self) {
        let runs: Vec<RunId> = self.tasks.borrow().protected.iter().map(|task| task.run).collect();
        if self.cursor.is_some_and(|cursor| runs.contains(&cursor.run)) {
            return;
        }
        let job = proxy::key();
        let is_proxy = |run: &RunId| logs::origin(&self.log_of(*run)).is_some_and(|origin| origin.job == job);
        let Some(run) = runs.into_iter().find(is_proxy) else { return };
        let [end, _] = segments::end_offsets(&self.log_of(run)).unwrap_or_default();
        let offset = if self.cursor.is_some() { 0 } else { end.saturating_sub(MAX_REPLAY_BYTES) };
        self.cursor = Some(Cursor { run, offset });
    }

    /// Returns the directory of a run's log, which moves when the run has ended.
    fn log_of(&self, run: RunId) -> PathBuf {
        let in_bundle = self.containers.bundles.join(run.to_string()).join("log");
        if in_bundle.is_dir() { in_bundle } else { self.containers.storage.logs.dir().join(run.to_string()) }
    }
}
