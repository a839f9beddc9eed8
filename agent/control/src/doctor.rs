//! `covey cell doctor`: each node examines itself and its connections to other nodes. The node that received the
//! request merges the findings.

mod jobs;
pub(crate) mod self_check;
pub mod tolerance;

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use agent_core::{
    explain::{
        doctor::{self as core, CellFacts, diagnose, workers::WITHOUT_FULL_NODE},
        documents, mirrors,
    },
    network::{domains::Domains, services::LocalServices},
};
use agent_member::{
    cell::{
        Cell,
        peers::{AskError, Peers},
    },
    dir::read_json,
    handles::{node_handle::NodeHandle, placer_handle::PlacerHandle},
    identity::{Identity, IdentityHandle},
    journal::Journal,
};
use agent_node::{
    discovery::health,
    machine::{has_io_weights, orphans},
    observe::metrics::traffic::ProxyTraffic,
    runner::Containers,
};
use api::documents::{
    Coverage,
    doctor::{self as document, Connection, Doctor, ExaminedNode, Finding, PathKind, Warning},
};
use host::clock;
use model::{error::ErrorCode, ids::NodeId, volume::Unavailability};
use nix::sys::statvfs::statvfs;
use placement::view::NodeStatus;
use raft::Role;
use tokio::{
    sync::watch,
    task::{JoinSet, spawn_blocking},
    time::Instant,
};
use wire::{
    diagnosis::{BlockingFirewall, DiskState, MeshDiagnosis, NodeDiagnosis, Reachability},
    peer_request::{Pong, ask},
};

use crate::{
    backups::Backups,
    recovery::{self, Recovery},
    upgrades,
};

/// Timeout for a ping to a live node.
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// The ping timeout for a node that the membership considers dead. It is shorter because a response is
/// unlikely.
const DEAD_NODE_PING_TIMEOUT: Duration = Duration::from_millis(700);
/// Timeout for a node's findings. It includes that node's own pings.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum number of nodes that each node pings. In a larger cell, each node pings the nodes that follow it
/// in the order of ids, so that every node is pinged equally often.
pub(crate) const MAX_PINGED_NODES: usize = 32;
/// Maximum number of unavailable volumes that are named. `covey why` counts all of them.
const MAX_UNAVAILABLE_VOLUMES: usize = 10;

/// Examines this node, for `covey cell doctor` and for the periodic self-check.
pub struct Examiner {
    pub cell: Cell,
    pub(crate) journal: Journal,
    pub(crate) identity: IdentityHandle,
    pub(crate) node: NodeHandle,
    pub(crate) placer: PlacerHandle,
    pub(crate) containers: Arc<Containers>,
    /// The endpoints of all jobs, as this node knows them.
    pub local_services: watch::Receiver<LocalServices>,
    pub traffic: Arc<ProxyTraffic>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) recovery: Arc<Recovery>,
    /// This node's last diagnosis. Sending `None` triggers an immediate self-check.
    pub(crate) examined: watch::Sender<Option<NodeDiagnosis>>,
}

impl Examiner {
    /// Triggers an immediate self-check.
    pub fn request_self_check(&self) {
        self.examined.send_replace(None);
    }
}

/// The findings of all nodes, as a `Doctor` document.
pub async fn examine_cell(examiner: &Examiner, reader: &model::ids::Principal) -> Doctor {
    let cell = &examiner.cell;
    let ledger = cell.state();
    let mut asked = JoinSet::new();
    // Other nodes do not respond to a removed node or to a worker.
    let removed = examiner.identity.identity().removed.is_some();
    let is_alone = removed || cell.peers.is_worker_here();
    // Even a close node responds only after its pings to distant nodes have ended.
    let ping_allowance = agent_core::cell::allowance::for_round_trip(cell.peers.longest_round_trip());
    for node in ledger.roster.keys().copied().filter(|node| *node != cell.me() && !is_alone) {
        let peers = cell.peers.clone();
        asked.spawn(async move {
            let patience = if peers.is_alive(node) {
                DIAGNOSIS_TIMEOUT + ping_allowance
            } else {
                DEAD_NODE_PING_TIMEOUT
            };
            (node, peers.ask_within(node, &ask::Diagnose, patience).await)
        });
    }
    let list = examiner.local_services.borrow().list.clone();
    let mut facts = CellFacts {
        this_node: cell.me(),
        reader: Some(reader.clone()),
        voters: cell.ledger.voters(),
        domains: Domains::of(&ledger, &list, examiner.identity.identity().cell),
        about_workers: core::workers::misplaced(&ledger),
        ..CellFacts::of_ledger(&ledger)
    };
    let (own, tolerance) =
        tokio::join!(examine(examiner), tolerance::assess(&examiner.cell, &examiner.identity));
    facts.examined.insert(cell.me(), own);
    let mut is_called_worker = false;
    while let Some(answer) = asked.join_next().await {
        if let Ok((node, Err(AskError::Refused { refusal, .. }))) = &answer {
            is_called_worker |= refusal.code == ErrorCode::Worker && !ledger.is_worker(*node);
        }
        match answer {
            Ok((node, Ok(examined))) => drop(facts.examined.insert(node, *examined)),
            Ok((node, Err(error))) => drop(facts.unresponsive.insert(node, error.without_node_name())),
            Err(error) => tracing::warn!("one of the checks was interrupted: {error}"),
        }
    }
    // A demoted node learns of its new role from such refusals. The voters are not lost.
    let is_demoted = is_called_worker
        && facts.voters.iter().all(|node| *node == cell.me() || !facts.examined.contains_key(node));
    if is_demoted {
        facts.workers.insert(cell.me());
        facts.about_workers = vec![core::workers::demoted(&examiner.identity.identity().name)];
    } else if cell.peers.is_worker_here() && !removed {
        facts.workers.insert(cell.me());
        facts.about_workers = vec![core::workers::on_worker(
            &examiner.identity.identity().name,
            !cell.full_nodes_alive().is_empty(),
            reconnect_hint(cell),
        )];
    }
    if is_alone || is_demoted {
        facts.examined.retain(|node, _| *node == cell.me());
        facts.unresponsive.clear();
        facts.roster = [(cell.me(), examiner.identity.identity().name)].into();
        facts.voters.clear();
    }
    let unresponsive =
        |why: &dyn Fn(&NodeId) -> bool| facts.unresponsive.keys().copied().filter(why).collect();
    facts.clock_conflicts = unresponsive(&|node| cell.peers.has_clock_conflict(*node));
    facts.other_cells = unresponsive(&|node| cell.peers.transport().has_met_other_cell(*node));
    facts.other_authorities = unresponsive(&|node| cell.peers.transport().has_other_authority(*node));
    facts.trust_command = cell.has_new_authority().then(|| recovery::trust_command(&examiner.recovery));
    facts.alive = cell.peers.alive();
    facts.now_ms = clock::now().wall_ms;
    Doctor { tolerance: tolerance.filter(|_| !is_demoted), ..document(&facts) }
}

/// Examines this node and its connections to other nodes.
pub async fn examine(examiner: &Examiner) -> NodeDiagnosis {
    let peers = next_nodes(&examiner.cell).into_iter().take(MAX_PINGED_NODES).collect();
    let diagnosis = examine_with(examiner, peers, None).await;
    examiner.examined.send_replace(Some(diagnosis.clone()));
    diagnosis
}

/// Returns the other members in ring order, starting after this node.
pub(crate) fn next_nodes(cell: &Cell) -> Vec<NodeId> {
    let me = cell.me();
    let ledger = cell.state();
    let next = ledger.roster.range(me..).chain(ledger.roster.range(..me));
    next.map(|(id, _)| *id).filter(|id| *id != me).collect()
}

/// Examines this node and its connections to `peers`. If `firewalls` holds an earlier result, the firewalls
/// are not checked again.
pub(crate) async fn examine_with(
    examiner: &Examiner,
    peers: BTreeSet<NodeId>,
    firewalls: Option<Vec<BlockingFirewall>>,
) -> NodeDiagnosis {
    let cell = &examiner.cell;
    let me = cell.me();
    let ledger = cell.state();
    let mut reaching: JoinSet<_> =
        peers.into_iter().map(|node| measure_reachability(cell.peers.clone(), node)).collect();
    let alive = cell.peers.alive();
    let silent = examiner.placer.read(move |core| {
        let quiet = |(id, node): (&NodeId, &placement::view::NodeView)| {
            (node.status != NodeStatus::Live && alive.contains(id)).then_some(*id)
        };
        core.view().map(|(_, view)| view.nodes.iter().filter_map(quiet).collect::<Vec<_>>())
    });
    let silent = silent.await.flatten();
    let brake = examiner.placer.read(|core| core.brake()).await.flatten();
    let unavailable_volumes = examiner.placer.read(|core| {
        // A failed disk has its own finding, and a node of version 2.0 could not decode this cause.
        let volumes = core
            .unavailable_volumes()
            .into_iter()
            .filter(|volume| volume.cause != Unavailability::DiskFailed);
        volumes.take(MAX_UNAVAILABLE_VOLUMES).cloned().collect()
    });
    let unavailable_volumes = unavailable_volumes.await.unwrap_or_default();
    let mirror_issues = examiner.placer.read(mirrors::issues).await.unwrap_or_default();
    let orphans = orphans::list(examiner.containers.tree.clone()).await;
    let mut peers: Vec<Reachability> = Vec::new();
    while let Some(reached) = reaching.join_next().await {
        peers.extend(reached.ok());
    }
    peers.sort_by_key(|reach| reach.node);
    for reach in &mut peers {
        reach.network_rtt_us = cell.notable_round_trip_us(reach.node);
    }
    // This comes after the pings, which may have opened paths.
    let mesh = examine_mesh(examiner, peers.iter().map(|reach| reach.node).collect()).await;
    let oom_killed = examiner.node.read(|core| core.oom_killed()).await.unwrap_or_default();
    let job_issues = jobs::issues(examiner).await;
    let mut warnings = examiner.journal.warnings();
    warnings.extend(examiner.node.read(|core| core.busy_ports_warning()).await.flatten());
    warnings.extend(examiner.node.read(|core| core.failed_writes_warning()).await.flatten());
    let volumes = examiner.containers.storage.volumes.clone();
    warnings.extend(volumes.growth_warning());
    warnings.extend(spawn_blocking(move || volumes.size_warning()).await.ok().flatten());
    let volumes = examiner.containers.storage.volumes.clone();
    warnings.extend(spawn_blocking(move || volumes.check_file_systems()).await.ok().flatten());
    let min_free_disk = examiner.node.read(|core| core.min_free_disk()).await.flatten();
    let disk_forecast = examiner.node.read(|core| core.disk_forecast()).await.flatten();
    let disk_fillers = examiner.node.read(|core| core.disk_fillers()).await.unwrap_or_default();
    let disk_failed = examiner.node.read(|core| core.has_failed_disk()).await == Some(true);
    let slow = examiner.node.read(|core| core.slow_part(clock::now().mono_ms)).await.flatten();
    let certificate = examiner.containers.bundles.parent().and_then(certificate_validity);
    let containers = examiner.containers.clone();
    let discovery = spawn_blocking(move || health::diagnose(&containers, firewalls)).await.ok();
    let machine_ms = clock::machine_now().wall_ms;
    NodeDiagnosis {
        node: me,
        cell_time_ahead_ms: clock::confirmed_ms().and_then(|cell_ms| cell_ms.checked_signed_diff(machine_ms)),
        name: examiner.identity.identity().name,
        version: upgrades::version().to_owned(),
        ledger_level: raft::known_level(),
        capacity: examiner.node.read(|core| core.node_info().capacity.clone()).await.unwrap_or_default(),
        applied: ledger.applied,
        voter: cell.ledger.voters().contains(&me),
        is_placer: silent.is_some(),
        ledger_failed: *cell.ledger.role().borrow() == Role::Broken,
        newer_copy: cell.ledger.newer_copy().map(|copy| copy.node),
        duplicate: cell.has_duplicate_node(),
        disk: disk(examiner),
        flush_ms: u64::try_from(cell.ledger.flush_time().as_millis()).ok(),
        min_free_disk,
        disk_forecast,
        disk_fillers,
        disk_failed,
        slow,
        certificate_begins_ms: certificate.map(|(from, _)| from),
        certificate_ends_ms: certificate.map(|(_, until)| until),
        not_reporting: silent.unwrap_or_default(),
        brake,
        unavailable_volumes,
        mirror_issues,
        lost_changes: examiner.containers.bundles.parent().and_then(recovery::lost_changes::summary),
        warnings,
        tenant_limits: examiner.journal.tenant_limits(),
        oom_killed,
        job_issues,
        missed_backups: examiner.backups.statuses.missed(),
        peers,
        removed: examiner.identity.identity().removed.is_some(),
        orphans,
        services: discovery,
        mesh,
    }
}

async fn examine_mesh(examiner: &Examiner, pinged: BTreeSet<NodeId>) -> Option<MeshDiagnosis> {
    let containers = examiner.containers.clone();
    spawn_blocking(move || containers.mesh.diagnose(&containers.cell, &pinged)).await.ok().flatten()
}

/// Measures the round-trip time and the clock offset of another node.
async fn measure_reachability(peers: Peers, node: NodeId) -> Reachability {
    let patience = if peers.is_alive(node) { PING_TIMEOUT } else { DEAD_NODE_PING_TIMEOUT };
    let sent = clock::machine_now().wall_ms;
    let before = Instant::now();
    let answer = peers.ask_within(node, &ask::Ping, patience).await;
    let took = before.elapsed();
    let unreached = |why: String| Reachability { node, error: Some(why), ..Reachability::default() };
    match answer {
        Ok(Pong { wall_ms, applied, .. }) => {
            let half = u64::try_from(took.as_millis() / 2).unwrap_or(0);
            let ahead = i128::from(wall_ms) - i128::from(sent.saturating_add(half));
            Reachability {
                node,
                rtt_us: u64::try_from(took.as_micros()).ok(),
                clock_offset_ms: i64::try_from(ahead).ok(),
                applied,
                ..Reachability::default()
            }
        }
        Err(error) => unreached(error.without_node_name()),
    }
}

fn disk(examiner: &Examiner) -> Option<DiskState> {
    let path = &examiner.containers.bundles;
    let stat = statvfs(path).ok()?;
    let unit = stat.fragment_size();
    Some(DiskState {
        free_bytes: stat.blocks_available() * unit,
        size_bytes: stat.blocks() * unit,
        few_inodes: Some(stat.files_available()).filter(|free| *free < stat.files() / 10),
        weighed: has_io_weights(&examiner.containers.tree, path),
    })
}

/// The validity of the certificate on disk, which is the newest one, in milliseconds since 1970.
fn certificate_validity(data: &Path) -> Option<(u64, u64)> {
    let identity: Identity = read_json(&data.join(agent_member::dir::IDENTITY), "an identity").ok()??;
    let (from, until) = identity.credentials().ok()?.validity().ok()?;
    Some((clock::wall_ms(from), clock::wall_ms(until)))
}

fn document(facts: &CellFacts) -> Doctor {
    let problems = diagnose(facts);
    let name = |node: &NodeId| facts.roster.get(node).cloned().unwrap_or_else(|| node.to_string());
    let pair = |from: &NodeDiagnosis, reach: &Reachability| {
        let relayed = from.relayed_paths().iter().find(|path| path.node == reach.node);
        let path = match relayed {
            Some(_) => Some(PathKind::Relayed),
            None => reach.rtt_us.map(|_| PathKind::Direct),
        };
        Connection {
            from: from.name.clone(),
            to: name(&reach.node),
            rtt_us: reach.rtt_us,
            why: reach.error.clone(),
            path: path.map(Into::into),
            relay: relayed.map(|path| name(&path.relay)),
        }
    };
    let examined = facts.examined.values();
    let pairs = examined.flat_map(|from| from.peers.iter().map(move |reach| pair(from, reach)));
    let coverage = Coverage {
        stale: !facts.examined.values().any(|node| node.is_placer),
        missing: facts.unresponsive.keys().map(name).collect(),
        ..Coverage::default()
    };
    Doctor {
        ledger_level: facts.ledger_level,
        healthy: !problems.iter().any(|problem| problem.severity.is_problem()),
        tolerance: None,
        nodes: nodes(facts),
        pairs: pairs.collect(),
        list: documents::list(facts.now_ms, coverage, problems.into_iter().map(Finding::from).collect()),
    }
}

/// All members of the cell, by name.
fn nodes(facts: &CellFacts) -> Vec<ExaminedNode> {
    let newest = facts.newest_ledger_index();
    let voting = facts.all_voters();
    let clocks = facts.clock_offsets_ms();
    let warning = |warned: &wire::diagnosis::NodeWarning| Warning {
        text: warned.text.clone(),
        time: clock::rfc3339(warned.at_ms),
    };
    let disk = |disk: DiskState| document::Disk {
        free_bytes: disk.free_bytes,
        size_bytes: disk.size_bytes,
        io_weights: disk.weighed,
    };
    let node = |(id, name): (&NodeId, &String)| {
        let node = facts.examined.get(id);
        ExaminedNode {
            id: *id,
            name: name.clone(),
            answers: node.is_some(),
            alive: facts.alive.contains(id),
            voter: voting.contains(id),
            worker: facts.workers.contains(id),
            placer: node.is_some_and(|node| node.is_placer),
            version: node.map(|node| node.version.clone()),
            ledger_level: node.map(|node| node.ledger_level),
            applied: node.map(|node| node.applied),
            behind: node.map(|node| newest.saturating_sub(node.applied)),
            clock_ahead_ms: clocks.get(id).copied(),
            disk: node.and_then(|node| node.disk).map(disk),
            warnings: node.map(|node| node.warnings.iter().map(warning).collect()),
            certificate_ends: node.and_then(|node| node.certificate_ends_ms).map(clock::rfc3339),
        }
    };
    let mut nodes: Vec<ExaminedNode> = facts.roster.iter().map(node).collect();
    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    nodes
}

/// Returns the hint to show on a worker that cannot see any full node.
pub fn reconnect_hint(cell: &Cell) -> &'static str {
    if cell.is_left_behind() { agent_member::join::MISSED_HINT } else { WITHOUT_FULL_NODE }
}
