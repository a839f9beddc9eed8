//! Sanitizes the reports and responses of workers. A worker is trusted only about the tasks that the ledger
//! entrusts to it, and only within plausible bounds (PROTOCOL entrusted-tasks). This module does no I/O.

use std::sync::Arc;

use ledger::{Entrusted, Ledger, MAX_WORKER_RESOURCES, Member, Volumes, Worker};
use model::{
    ids::{JobKey, NodeId},
    image::ARCH,
    job::Band,
    network::{MAX_MACHINE_ADDRESSES, MAX_ROUTES},
    node::{Allocations, NodeInfo},
    problem::{Problem, ProblemKind, Severity},
    resources::{CPU, MEMORY, Resources},
    task::{
        Report,
        symptom::{PullFailure, Symptom, SymptomKind},
    },
    util::text::truncate,
    volume::VolumeKey,
};
use placement::feasible::max_tasks_per_node;
use wire::{
    diagnosis::NodeDiagnosis,
    peer_request::{NodeSnapshot, PeerResponse, Pong, RunList, monitoring::MonitoringResponse},
};

use crate::event::RunId;

const MAX_NAME_BYTES: usize = 63;
const MAX_TEXT_BYTES: usize = 1_000;
const MAX_FINDINGS: usize = 16;
const MAX_IMAGES: usize = 256;
const MAX_PORTS: usize = 32;
/// The maximum ratio of a worker's task limits to its predicted usage.
const MAX_OVERCOMMIT: u64 = 4;

fn sanitize_symptom(symptom: &mut Symptom) {
    symptom.truncate(MAX_TEXT_BYTES);
    // `covey why` must not tell a user to send their password to a host that the worker has chosen.
    if let SymptomKind::FailedPull { image, failure } = &mut symptom.kind
        && let PullFailure::NeedsLogin { registry } = &*failure
        && registry != "docker.io"
        && !image.starts_with(&format!("{registry}/"))
    {
        *failure = PullFailure::Other;
    }
}

/// The ledger's facts about one worker, against which its claims are checked.
pub struct Belief {
    id: NodeId,
    member: Member,
    entrusted: Arc<Entrusted>,
    volumes: Volumes,
    applied: u64,
}

impl Belief {
    /// Looks up a worker in the ledger. An unknown node has no entrusted tasks.
    pub fn new(ledger: &Ledger, id: NodeId) -> Belief {
        let unknown = || Member { name: id.to_string(), ..Member::default() };
        let member = ledger.roster.get(&id).cloned().unwrap_or_else(unknown);
        Belief {
            id,
            member,
            entrusted: ledger.entrusted_to(id),
            volumes: ledger.volumes.clone(),
            applied: ledger.applied,
        }
    }

    /// Whether the copy was offered to this worker.
    pub fn has(&self, report: &Report) -> bool {
        self.entrusted.tasks.get(&report.key).is_some_and(|task| report.generation <= task.generation)
    }

    /// Drops the reports of copies that were not offered to this worker, and sanitizes the rest.
    pub fn tasks(&self, reports: &mut Vec<Report>) {
        reports.retain(|report| self.has(report));
        reports.truncate(2 * max_tasks_per_node(Band::Production));
        for report in reports {
            let Some(task) = self.entrusted.tasks.get(&report.key) else { continue };
            report.job.clone_from(&task.job);
            report.version = report.version.min(task.version);
            report.restart_at = report.restart_at.min(self.applied);
            report.successor.take_if(|next| next.generation > task.generation);
            report.waits_for.retain(|victim| self.entrusted.tasks.contains_key(&victim.key));
            report.ports = std::mem::take(&mut report.ports).into_iter().take(MAX_PORTS).collect();
            // With the address of another task, a worker could get permits for that task.
            for address in [&mut report.address, &mut report.other_address] {
                address.take_if(|address| !self.member.network.blocks.contains(*address));
            }
            report.reason = report.reason.take().map(|text| truncate(text, MAX_TEXT_BYTES));
            report.slowed_for = report.slowed_for.take().map(|name| truncate(name, MAX_TEXT_BYTES));
            let of_successor = report.successor.as_mut().and_then(|next| next.symptom.as_deref_mut());
            report.symptom.as_deref_mut().into_iter().chain(of_successor).for_each(sanitize_symptom);
        }
    }

    /// Raises the allocations to the limits that were offered for these copies, so that a full worker does not look empty.
    pub fn allocations<'r>(&self, allocations: &mut Allocations, copies: impl Iterator<Item = &'r Report>) {
        let mut least = Allocations::default();
        for copy in copies.filter(|copy| copy.state.holds_resources()) {
            let Some(task) = self.entrusted.tasks.get(&copy.key) else { continue };
            least.add(task.band, &task.request, &Resources::default());
        }
        for (band, sums) in &least.bands {
            let limit = &mut allocations.bands.entry(*band).or_default().request;
            sums.request.0.iter().for_each(|(name, amount)| limit.set(name, limit.get(name).max(*amount)));
        }
        if let Some(predicted) = &mut allocations.predicted {
            let floor = |name| least.limits().get(name) / MAX_OVERCOMMIT;
            for name in [CPU, MEMORY] {
                predicted.peak.set(name, predicted.peak.get(name).max(floor(name)));
            }
            predicted.idle_cpu = predicted.idle_cpu.min(predicted.peak.get(CPU) - floor(CPU));
        }
    }

    /// Sanitizes a worker's node info. Its name and labels come from the ledger, and its capacity is capped
    /// at the pinned value. `wall_ms` is Unix time.
    pub fn info(&self, info: &mut NodeInfo, wall_ms: u64) {
        let Worker { capacity: pinned, arch } = self.member.worker.clone().unwrap_or_default();
        let name = |text: &mut String| *text = truncate(std::mem::take(text), MAX_NAME_BYTES);
        info.id = self.id;
        info.name = self.member.name.clone();
        let mut arch = arch.or_else(|| info.labels.remove(ARCH));
        arch.iter_mut().chain([&mut info.version, &mut info.addr]).for_each(name);
        info.labels = arch.map(|arch| (ARCH.to_owned(), arch)).into_iter().collect();
        info.images = std::mem::take(&mut info.images).into_iter().take(MAX_IMAGES).collect();
        // By falsely claiming a task's volumes, a worker could attract that task.
        info.volumes.retain(|job, indexes| {
            indexes.retain(|index, held| {
                let entrusted = self.entrusted.volumes.get(job).and_then(|indexes| indexes.get(index));
                // Volumes that were renamed have a name for which no task was entrusted.
                let record = VolumeKey::reported(job, *index).and_then(|key| self.volumes.get(&key));
                let recorded =
                    record.filter(|record| record.copy.node == self.id).map(|record| &record.copy.generation);
                entrusted
                    .max(recorded)
                    .inspect(|newest| held.generation = held.generation.min(**newest))
                    .is_some()
            });
            !indexes.is_empty()
        });
        info.failures.retain(|failure| self.entrusted.has_had(failure.key, failure.generation));
        info.failures.iter_mut().for_each(|failure| failure.everywhere = false);
        info.failures
            .iter_mut()
            .filter_map(|failure| failure.symptom.as_deref_mut())
            .for_each(sanitize_symptom);
        let network = &mut info.network;
        network.mesh_key = truncate(std::mem::take(&mut network.mesh_key), MAX_TEXT_BYTES);
        network.routes.truncate(MAX_ROUTES);
        network.addresses.truncate(MAX_MACHINE_ADDRESSES);
        network.emptied_blocks.truncate(self.member.network.blocks.retired.len());
        for text in network.problem.iter_mut().flat_map(|problem| [&mut problem.text, &mut problem.hint]) {
            *text = truncate(std::mem::take(text), MAX_TEXT_BYTES);
        }
        info.findings.truncate(MAX_FINDINGS);
        for Problem { cause, hint, owner, topic, fixes, .. } in &mut info.findings {
            // An admin would paste these commands, or run them from the page.
            fixes.clear();
            for text in [cause, hint].into_iter().chain(owner).chain(topic) {
                *text = truncate(std::mem::take(text), MAX_TEXT_BYTES);
            }
        }
        let claimed = std::mem::take(&mut info.capacity).0.into_iter();
        info.capacity.0 =
            claimed.filter(|(name, _)| name.len() <= MAX_NAME_BYTES).take(MAX_WORKER_RESOURCES).collect();
        if let Some(pinned) = pinned {
            // The size of a disk can differ a little between two starts.
            let more = info.capacity.0.iter().find(|(name, amount)| **amount / 11 * 10 > pinned.get(name));
            info.findings.extend(more.map(|(resource, _)| self.claims_more(resource, wall_ms)));
            info.capacity.0.iter_mut().for_each(|(name, amount)| *amount = pinned.get(name).min(*amount));
        }
    }

    fn claims_more(&self, resource: &str, wall_ms: u64) -> Problem {
        let name = &self.member.name;
        let cause = format!("the worker {name} reports more {resource} than the cell counts for it");
        let hint = format!("if it has that much: covey node capacity {name} RESOURCE=AMOUNT");
        Problem {
            hint,
            since_ms: Some(wall_ms),
            ..Problem::new(Severity::Note, ProblemKind::Capacity, cause)
        }
    }

    /// Sanitizes a worker's response to a request.
    pub fn answer(&self, answer: &mut PeerResponse, wall_ms: u64) {
        let has_run = |run: &String| {
            run.parse().is_ok_and(|run: RunId| self.entrusted.has_had(run.key, run.generation))
        };
        let runs_job = |job: &JobKey| self.entrusted.tasks.values().any(|task| task.job == *job);
        match answer {
            PeerResponse::Snapshot(snapshot) => self.snapshot(snapshot, wall_ms),
            PeerResponse::Diagnosis(diagnosis) => self.diagnosis(diagnosis),
            PeerResponse::Pong(Pong { applied, .. }) => {
                *applied = applied.map(|index| index.min(self.applied))
            }
            PeerResponse::Runs(RunList { newest, runs, left }) => {
                runs.retain(has_run);
                *newest = newest.take().filter(has_run);
                *left = left.take().filter(has_run);
            }
            PeerResponse::History { jobs } => jobs.retain(|job, _| {
                self.entrusted.tasks.values().any(|task| task.job.base().to_string() == *job)
            }),
            PeerResponse::Monitoring(MonitoringResponse::Figures(all)) => {
                all.retain(|figures| runs_job(&figures.job))
            }
            PeerResponse::HistoryRead(answer) => {
                answer.nodes = [self.id].into();
                answer.files.retain(|file| file.node == self.id);
                answer.copies.clear();
                answer.events.iter_mut().for_each(|event| event.node.clone_from(&self.member.name));
            }
            // The other responses concern only the worker itself, or belong to requests that workers never
            // receive.
            _ => {}
        }
    }

    fn snapshot(&self, snapshot: &mut NodeSnapshot, wall_ms: u64) {
        self.info(&mut snapshot.node, wall_ms);
        self.tasks(&mut snapshot.tasks);
        self.allocations(&mut snapshot.allocations, snapshot.tasks.iter());
        // A worker must never be chosen as a source of the ledger.
        snapshot.applied = 0;
        snapshot.voter = false;
    }

    fn diagnosis(&self, reported: &mut NodeDiagnosis) {
        reported.node = self.id;
        reported.name = self.member.name.clone();
        (reported.voter, reported.is_placer, reported.newer_copy, reported.brake) = Default::default();
        reported.unavailable_volumes.clear();
        reported.mirror_issues.clear();
        (reported.not_reporting, reported.lost_changes, reported.missed_backups) = Default::default();
        reported.applied = reported.applied.min(self.applied);
        reported.capacity =
            self.member.worker.as_ref().and_then(|worker| worker.capacity.clone()).unwrap_or_default();
    }
}
