//! Makes the JSON documents (`api::documents`) from the data of the placer and the ledger. Fields may be
//! added, but existing fields must not change.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::{
    ReadVersion,
    documents::{
        Coverage, List,
        job::{
            HistoryItem, JobDetails, JobSummary, JobUpdate, JobVersion, Settled, SettledState, VersionState,
        },
        node::{AdminState, Node, NodePaths, NodeState, NodeVolumes, RelayedPeer},
        task::Task,
        why,
    },
};
use ledger::{JobRecord, Ledger, Member, VersionRecord};
use model::{
    ids::NodeId,
    image::Pinned,
    job::{Kind, document::difference},
    node::IndexVolumes,
    problem::ProblemKind,
    resources::Resources,
    task::State,
    time::Now,
    util::shared_map::SharedMap,
};
use placement::{view::NodeStatus, why::Why};

use crate::{
    explain::usage_summary::{allocatable, automatic_names},
    place::{NodeRow, RolloutStatus, TaskRow},
    text::rfc3339,
};

/// Describes the current freeze. Returns `None` if the cell is not frozen.
pub fn frozen(ledger: &Ledger) -> Option<Box<api::documents::cell::freeze::Frozen>> {
    let freeze = ledger.freeze.as_ref()?;
    let since = rfc3339(freeze.since_ms);
    let until = freeze.until_ms.map(rfc3339);
    Some(Box::new(api::documents::cell::freeze::Frozen {
        since,
        until,
        by: freeze.by.clone().map(|by| by.0),
    }))
}

/// The cell state from which a read was served.
#[derive(Debug, Clone, Default)]
pub struct Seen {
    /// The ledger that the core used.
    pub ledger: Arc<Ledger>,
    /// No placer could be queried. In this case, a missing report does not mean that a node is gone.
    pub stale: bool,
    /// The placer, if it is known.
    pub placer: Option<NodeId>,
    pub voters: BTreeSet<NodeId>,
    /// The nodes that are alive according to the membership protocol. `addresses` has their addresses.
    pub alive: BTreeSet<NodeId>,
    pub addresses: BTreeMap<NodeId, String>,
    /// The round trips from the placer in microseconds. Empty on a LAN, and without a placer.
    pub round_trips_us: BTreeMap<NodeId, u64>,
    pub now: Now,
}

/// Builds a list document. `wall_ms` is the time of the data, in Unix milliseconds.
pub fn list<T>(wall_ms: u64, coverage: Coverage, items: Vec<T>) -> List<T> {
    List { as_of: rfc3339(wall_ms), coverage, items }
}

/// Computes the displayed state of a node. `alive` comes from the membership protocol, and `stale` means that
/// no placer was queried.
pub(crate) fn node_state(status: NodeStatus, alive: bool, stale: bool) -> NodeState {
    let silent = stale && status == NodeStatus::NotReported;
    match alive {
        _ if status == NodeStatus::Gone => NodeState::Gone,
        true if silent => NodeState::Suspect,
        true => NodeState::Alive,
        false if silent => NodeState::Gone,
        // The placer does not treat the node as gone yet.
        false => NodeState::Suspect,
    }
}

/// An item of `covey node ls`.
pub fn node(row: &NodeRow, seen: &Seen) -> Node {
    let state = node_state(row.status, seen.alive.contains(&row.id) && !row.suspect, seen.stale);
    let admin = match seen.ledger.roster.get(&row.id).is_some_and(|member| member.draining) {
        false if row.info.as_ref().is_some_and(|info| info.shutting_down) => AdminState::Shutdown,
        _ if row.info.as_ref().is_some_and(|info| info.disk_failed) => AdminState::DiskFailed,
        false => AdminState::Active,
        true if row.is_empty => AdminState::Drained,
        true => AdminState::Draining,
    };
    let info = row.info.as_ref();
    let predicted = row.predicted.as_ref();
    Node {
        id: row.id,
        name: row.name.clone(),
        addr: seen.addresses.get(&row.id).or(info.map(|i| &i.addr)).cloned(),
        state: state.into(),
        admin: admin.into(),
        placer: seen.placer == Some(row.id),
        voter: seen.voters.contains(&row.id),
        worker: seen.ledger.is_worker(row.id),
        labels: row.labels.clone(),
        version: info.map(|i| i.version.clone()),
        capacity: info.map(|i| i.capacity.clone()),
        limits: row.limits.clone(),
        reserved: row.reserved.clone(),
        usage: row.usage.clone(),
        drain: row.drain.clone(),
        predicted: predicted.map(|predicted| predicted.peak.clone()),
        confidence_permille: predicted.map(|predicted| predicted.confidence_permille.clone()),
        available: allocatable(&row.allocatable),
        prod_reserve: row.allocatable.prod_reserve.clone(),
        short: row.short.clone(),
        tasks: row.tasks,
        volumes: info.map(|i| volumes(&i.volumes, row.id, &seen.ledger)).unwrap_or_default(),
        blocks: seen.ledger.roster.get(&row.id).into_iter().flat_map(|it| it.network.blocks.all()).collect(),
        network_problem: info.and_then(|i| i.network.problem.clone()),
        paths: paths(row, seen).filter(|_| state != NodeState::Gone),
    }
}

/// Describes how a node is connected. Returns `None` on a LAN.
fn paths(row: &NodeRow, seen: &Seen) -> Option<NodePaths> {
    let findings =
        row.info.iter().flat_map(|info| &info.findings).filter(|found| found.kind == ProblemKind::Relayed);
    let relayed = findings.filter_map(|found| {
        let peer = found.peer.filter(|peer| seen.alive.contains(peer))?;
        Some(RelayedPeer {
            name: seen.ledger.member_name(peer),
            text: found.cause.clone(),
            hint: found.hint.clone(),
        })
    });
    let paths = NodePaths {
        closed: seen.ledger.roster.get(&row.id).is_some_and(|member| member.network.reach.is_closed),
        rtt_us: seen.round_trips_us.get(&row.id).copied(),
        relayed: relayed.collect(),
    };
    (paths != NodePaths::default() || !seen.round_trips_us.is_empty()).then_some(paths)
}

/// One row for each task index.
fn volumes(
    held: &BTreeMap<String, BTreeMap<u32, IndexVolumes>>,
    node: NodeId,
    ledger: &Ledger,
) -> Vec<NodeVolumes> {
    // After a failover, the last report of the former primary still lists the volumes.
    let has_failed_over = |held: &IndexVolumes| {
        let mirror = held.mirror.and_then(|id| ledger.volumes.mirror(id));
        mirror.is_some_and(|(_, mirror)| mirror.pair.primary != node)
    };
    let rows =
        held.iter().flat_map(|(job, indexes)| indexes.iter().map(move |(index, held)| (job, index, held)));
    let row = |(job, index, held): (&String, &u32, &IndexVolumes)| {
        let (owner, name) = job.rsplit_once('/').unwrap_or(("", job));
        let owner = owner.to_owned();
        let job = name.to_owned();
        let names = held.names.clone();
        NodeVolumes { owner, job, index: *index, names, bytes: held.bytes, mirrored: held.mirror.is_some() }
    };
    rows.filter(|(_, _, held)| !has_failed_over(held)).map(row).collect()
}

/// An item of `covey task ls`.
pub fn task(row: &TaskRow) -> Task {
    let copy = row.report.as_ref();
    let runs = row.shown_state() == State::Running;
    Task {
        job: row.job.name.clone(),
        owner: row.job.owner.clone(),
        index: row.key.index,
        uid: Some(row.key.uid),
        generation: row.generation,
        state: row.shown_state().into(),
        condition: row.condition.into(),
        stopped: row.stopped,
        node: row.node_name.clone(),
        pid: copy.and_then(|c| c.pid),
        ports: copy.map(|c| c.ports.clone()).unwrap_or_default(),
        address: copy.and_then(|c| c.address).map(|address| address.to_string()),
        alloc: copy.and_then(|c| c.alloc.as_ref()).map(|alloc| alloc.set.clone()),
        restarts: copy.map_or(0, |c| c.all_restarts()),
        version: row.version.number,
        image: image(&row.image, &row.digest),
        healthy: copy.and_then(|c| c.healthy),
        ready: runs && copy.is_some_and(|c| c.ready),
        settling_ms: copy.filter(|_| runs).and_then(|c| c.settling_ms),
        // The report of a waking task still has the time at which it fell asleep.
        since: copy.filter(|c| c.sleep != Some(model::task::Sleep::Waking)).map(|c| rfc3339(c.since_ms)),
        reason: row.reason.clone(),
        symptom: copy.and_then(|c| c.symptom.as_ref()).map(|it| why::FailureKind::of(&it.kind).into()),
        exit: row.exit.as_ref().map(Into::into),
        request: row.request.clone(),
        limit: row.sizing.limit(&row.request),
        automatic: automatic_names([row.sizing.automatic]),
        reservation: copy.map_or_else(Resources::default, |c| c.reservation.clone()),
        usage: copy.map_or_else(Resources::default, |c| c.usage.clone()),
        pressure: copy.and_then(|c| c.pressure),
        oom_kills: copy.and_then(|c| c.oom_kills).map_or(0, |kills| kills.count),
    }
}

/// The obstacles that prevent a task from running, and possible fixes.
pub fn why(row: &TaskRow, why: &Why) -> why::Why {
    let obstacles = why.obstacles.iter().map(|o| why::Obstacle {
        text: o.text(),
        key: o.reason.key(),
        place: None,
        nodes: o.nodes.clone(),
    });
    why::Why {
        job: row.job.name.clone(),
        owner: row.job.owner.clone(),
        index: row.key.index,
        state: row.shown_state().into(),
        condition: row.condition.into(),
        reason: row.reason.clone(),
        obstacles: obstacles.collect(),
        timed_out: why.timed_out,
        fixes: why.fixes.clone(),
        diagnosis: None,
        mirror: None,
    }
}

/// `hello:1@sha256:…`: the name that the user specified, and the digest that runs.
fn image(name: &str, digest: &str) -> String {
    match digest {
        "" => name.to_string(),
        digest => format!("{}@{digest}", name.split('@').next().unwrap_or(name)),
    }
}

/// The complete document of one job, with its versions, its tasks and its rollout status.
pub fn whole_job(
    row: &JobSummary,
    record: &JobRecord,
    tasks: &[TaskRow],
    settled: Option<&RolloutStatus>,
    update: Option<&JobUpdate>,
    coverage: Coverage,
) -> JobDetails {
    let mut preempted_by = BTreeMap::new();
    for by in tasks.iter().filter_map(TaskRow::preempted_by) {
        *preempted_by.entry(by.to_string()).or_default() += 1;
    }
    let succeeded = || match &record.summary {
        Some(summary) => summary.succeeded as usize,
        None => record.finished.values().filter(|done| done.success).count(),
    };
    JobDetails {
        coverage,
        job: row.clone(),
        read: Some(ReadVersion { uid: record.uid, version: record.version, revision: record.revision }),
        // Only part of a summarized job's document remains. Hide it, so that it cannot be resubmitted.
        document: if record.summary.is_none() { record.document.value() } else { Default::default() },
        summary: record.summary.clone(),
        scaling: None,
        mirrors: Vec::new(),
        versions: record.versions.iter().map(version).collect(),
        tasks: tasks.iter().map(task).collect(),
        settled: settled_document(settled),
        update: update.cloned(),
        unavailable: None,
        preempted_by,
        schedule: None,
        succeeded: row.kind.is(Kind::Batch).then(succeeded),
    }
}

fn version(record: &VersionRecord) -> JobVersion {
    let images = record.images.iter().map(|(name, image)| (name.clone(), Pinned(image).digest().into()));
    JobVersion {
        version: record.version.number,
        time: rfc3339(record.at_ms),
        by: record.by.clone(),
        images: images.collect(),
        document: record.document.value(),
        origin: record.origin.clone(),
    }
}

/// The versions of a job, newest first.
pub fn history(record: &JobRecord, roster: &SharedMap<NodeId, Member>) -> Vec<HistoryItem> {
    let before = std::iter::once(None).chain(record.versions.iter().map(Some));
    let item = |(old, new): (Option<&VersionRecord>, &VersionRecord)| HistoryItem {
        version: new.version.number,
        state: match record.open_update() {
            Some(update) if update.to == new.version => VersionState::Updating,
            Some(update) if update.from == new.version => VersionState::Running,
            _ if new.version == record.version => VersionState::Running,
            _ if new.went_back.is_some() => VersionState::RolledBack,
            _ => VersionState::Replaced,
        }
        .into(),
        by: new.by.clone(),
        time: rfc3339(new.at_ms),
        node: new.node.and_then(|node| roster.get(&node)).map(|member| member.name.clone()),
        changed: old.map_or(String::new(), |old| changed(old, new)),
        reason: new.went_back.as_ref().map(|cause| cause.text()),
        passed: new.passed,
        document: new.document.value(),
    };
    let mut items: Vec<HistoryItem> = before.zip(&record.versions).map(item).collect();
    items.reverse();
    items
}

/// Describes what changed between two versions: the keys that differ, or else the images whose digests
/// differ.
fn changed(old: &VersionRecord, new: &VersionRecord) -> String {
    let text = difference(&old.document.value(), &new.document.value());
    if !text.is_empty() {
        return text;
    }
    let other = |(name, digest): &(&String, &String)| old.images.get(*name) != Some(*digest);
    let names = new.images.iter().filter(other).map(|(name, _)| name);
    names.map(|name| format!("another image has the name {name}")).collect::<Vec<_>>().join(", ")
}

fn settled_document(settled: Option<&RolloutStatus>) -> Settled {
    let (state, reason) = match settled {
        Some(RolloutStatus::Complete) => (SettledState::Yes, None),
        Some(RolloutStatus::InProgress(reason)) => (SettledState::NotYet, Some(reason.clone())),
        Some(RolloutStatus::Failed(reason)) => (SettledState::Never, Some(reason.clone())),
        None => (SettledState::NotYet, Some("no placer acts".to_owned())),
    };
    Settled { state: state.into(), reason }
}

#[cfg(test)]
mod tests;
