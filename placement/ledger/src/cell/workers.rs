//! Workers: members that are trusted less (docs/nodes.md). The ledger records which tasks are entrusted to each of them. That decides
//! what a worker may read (`part`), and which of its reports count (PROTOCOL entrusted-tasks).

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use model::{
    error::Refusal,
    ids::{Generation, JobKey, NodeId, Principal, TaskKey, Version},
    job::{
        Band,
        eligibility::{ROLE, WORKER},
    },
    node::PUBLIC_ADDRESS_LABEL,
    resources::Resources,
    sizing::{INITIAL_REQUEST, Size},
    task::TaskSpec,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::roster::no_node;
use crate::{
    AlertSettings, Answer, JobRecord, Ledger, Member, MemberNetwork, PrincipalRecord, Recoveries, Rotation,
    Sealed, SecretKey, SecretRecord, Settings, Upgrade,
    access::grants::{HOST_NETWORK, HOST_PATH, HOST_WRITE},
    answer::UNCHANGED,
};

/// The number of ended runs whose logs a node keeps.
const MAX_ENDED: usize = 200;
/// Once more than this many jobs have volumes on a worker, the deleted jobs are forgotten.
const MAX_JOBS_WITH_VOLUMES: usize = 1_000;
/// Maximum number of resources in a worker's capacity.
pub const MAX_WORKER_RESOURCES: usize = 32;

/// A worker's roster entry. Both values come from its first report, until an admin changes them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Worker {
    /// The most capacity that the worker is credited with, or `None` before its first report.
    pub capacity: Option<Resources>,
    /// The worker's `arch` label.
    pub arch: Option<String>,
}

/// What is, or was, entrusted to one worker.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Entrusted {
    pub tasks: BTreeMap<TaskKey, Arc<EntrustedTask>>,
    /// The tasks that were withdrawn last, each with its newest generation. The worker may still have their logs.
    pub ended: VecDeque<(TaskKey, Generation)>,
    /// The newest generation that may have used each task's volumes on the worker, by job (`OWNER/NAME`) and
    /// index.
    pub volumes: BTreeMap<String, BTreeMap<u32, Generation>>,
}

/// A task that was offered to a worker.
#[serde_with::apply(BTreeSet => #[serde(default, skip_serializing_if = "BTreeSet::is_empty")])]
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EntrustedTask {
    pub job: JobKey,
    /// The highest generation that the worker was offered.
    pub generation: Generation,
    pub version: Version,
    /// The band and request come from the last offer. The request is empty for a task in an alloc.
    pub band: Band,
    pub request: Resources,
    pub grace_ms: u64,
    /// The longest lease, if the task is a strict singleton.
    pub lease_ms: Option<u64>,
    /// The names of the owner's secrets that the task needs.
    pub secrets: BTreeSet<String>,
    /// The images of the task and its volumes, as pairs of a name and the text of a `Pinned`.
    pub images: BTreeSet<(String, String)>,
    /// The job and index that own the task's named volumes.
    pub volumes: Option<(JobKey, u32)>,
}

/// A change that concerns one worker.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WorkerStep {
    /// A voter is about to become a worker, and must not vote any more.
    GiveUpVote,
    /// A full node becomes a worker, and keeps its tasks and volumes.
    Demote { worker: Worker, entrusted: Entrusted },
    /// A worker becomes a full node.
    Promote,
    /// The placer stores the values from the worker's first report.
    Pin(Worker),
    /// An admin changes these resources in the worker's capacity.
    SetCapacity(Resources),
    /// The placer is about to offer these tasks to the worker, or to update them.
    Entrust(BTreeMap<TaskKey, EntrustedTask>),
    /// These tasks have ended on the worker. A task stays entrusted if it has a newer generation.
    Withdraw(Vec<(TaskKey, Generation)>),
}

impl EntrustedTask {
    /// Returns what a worker must be entrusted with to be offered this index.
    pub fn of(index: u32, generation: Generation, version: Version, spec: &TaskSpec) -> EntrustedTask {
        let container = &spec.container;
        let own = (!spec.digest.is_empty()).then(|| (spec.image.as_str(), spec.pinned().0));
        let images = own.into_iter().chain(container.images());
        let has_volumes = container.kept_volumes().next().is_some();
        // The worker may lower an automatic request later, and its report must then be believed.
        let mut request = spec.request.clone();
        spec.sizing.automatic.resize(
            &mut request,
            Size::from_fn(|name| INITIAL_REQUEST.get(name).min(spec.request.get(name))),
        );
        EntrustedTask {
            job: spec.job.clone(),
            generation,
            version,
            band: spec.band,
            request: if spec.alloc.is_some() { Resources::default() } else { request },
            grace_ms: spec.grace_ms,
            lease_ms: spec.lease_ms,
            secrets: container.files.secret_names().into_iter().map(Into::into).collect(),
            images: images.map(|(name, pinned)| (name.into(), pinned.into())).collect(),
            volumes: has_volumes.then(|| container.volume_holder(&spec.job, index)),
        }
    }

    /// Whether this record allows all that `other` needs.
    pub fn covers(&self, other: &EntrustedTask) -> bool {
        self.generation >= other.generation
            && self.version >= other.version
            && self.lease_ms >= other.lease_ms
            && (self.band, &self.request) == (other.band, &other.request)
            && self.secrets.is_superset(&other.secrets)
            && self.images.is_superset(&other.images)
    }
}

impl Entrusted {
    /// Whether the worker has, or lately had, a copy of this task and generation.
    pub fn has_had(&self, key: TaskKey, generation: Generation) -> bool {
        self.tasks.get(&key).is_some_and(|task| task.generation >= generation)
            || self.ended.iter().any(|(ended, newest)| *ended == key && *newest >= generation)
    }

    /// Adds or replaces a task, unless a newer generation is already entrusted.
    pub fn add(&mut self, key: TaskKey, task: &EntrustedTask) {
        if self.tasks.get(&key).is_some_and(|known| known.generation > task.generation) {
            return;
        }
        if let Some((job, index)) = &task.volumes {
            let newest = self.volumes.entry(job.to_string()).or_default().entry(*index).or_default();
            *newest = task.generation.max(*newest);
        }
        self.tasks.insert(key, Arc::new(task.clone()));
    }

    fn withdraw(&mut self, key: TaskKey, generation: Generation) {
        if self.tasks.get(&key).is_some_and(|task| task.generation == generation) {
            self.tasks.remove(&key);
            self.ended.push_back((key, generation));
            self.ended.drain(..self.ended.len().saturating_sub(MAX_ENDED));
        }
    }
}

/// Parses `OWNER/NAME` into a job key.
fn job_named(text: &str) -> Option<JobKey> {
    text.split_once('/').map(|(owner, name)| JobKey { owner: owner.into(), name: name.into() })
}

impl Member {
    /// Makes the member a worker, or a full node if `worker` is `None`. Also updates the role label that jobs
    /// can select on.
    pub(crate) fn set_worker(&mut self, worker: Option<Worker>) {
        match worker {
            Some(_) => self.labels.insert(ROLE.into(), WORKER.into()),
            None => self.labels.remove(ROLE),
        };
        self.worker = worker;
    }
}

impl Ledger {
    /// Whether a node is a worker, or was one when it was removed. Returns false for an unknown node.
    pub fn is_worker(&self, node: NodeId) -> bool {
        let was_one = || self.removed.contains(&node) && self.entrusted.contains_key(&node);
        self.roster.get(&node).map_or_else(was_one, |member| member.worker.is_some())
    }

    /// Returns the members that are not workers.
    pub fn full_nodes(&self) -> impl Iterator<Item = (&NodeId, &Member)> + Clone {
        self.roster.iter().filter(|(_, member)| member.worker.is_none())
    }

    /// Returns what is entrusted to a node, which is nothing unless it is a worker.
    pub fn entrusted_to(&self, node: NodeId) -> Arc<Entrusted> {
        self.entrusted.get(&node).cloned().unwrap_or_default()
    }

    pub(crate) fn step_worker(&mut self, node: NodeId, step: &WorkerStep) -> Result<Answer, Refusal> {
        let old = self.roster.get(&node).ok_or_else(|| no_node(node))?.clone();
        let mut member = old.clone();
        let mut entrusted = self.entrusted_to(node);
        match (step, &mut member.worker) {
            (WorkerStep::GiveUpVote, None) => {
                self.check_other_full_node(node)?;
                self.check_holds_no_mirror(node)?;
                member.leaving = true;
            }
            (WorkerStep::Demote { .. }, None) if self.placer == Some(node) => {
                let message = format_args!("{} is the placer", old.name);
                return Err(Refusal::conflict(message, "repeat the command"));
            }
            (WorkerStep::Demote { worker, entrusted: kept }, None) => {
                self.check_other_full_node(node)?;
                self.check_holds_no_mirror(node)?;
                member.set_worker(Some(worker.clone()));
                member.leaving = false;
                entrusted = Arc::new(kept.clone());
                self.note_former_key_holder(&old.name);
            }
            (WorkerStep::Promote, Some(_)) => member.set_worker(None),
            // A demotion was interrupted.
            (WorkerStep::Promote, None) => member.leaving &= member.draining,
            (WorkerStep::Pin(first), Some(worker)) if worker.capacity.is_none() => *worker = first.clone(),
            (WorkerStep::SetCapacity(changes), Some(Worker { capacity: Some(capacity), .. })) => {
                capacity.0.extend(changes.0.clone());
                if capacity.0.len() > MAX_WORKER_RESOURCES {
                    return Err(Refusal::invalid(format_args!(
                        "a worker can have at most {MAX_WORKER_RESOURCES} resources"
                    )));
                }
            }
            (WorkerStep::SetCapacity(_), _) => {
                let message =
                    format_args!("{} is not a worker, or has not reported its capacity yet", old.name);
                return Err(Refusal::conflict(
                    message,
                    "set a full node's capacity on its agent: covey node agent --capacity",
                ));
            }
            (WorkerStep::Entrust(tasks), Some(_)) => {
                let entrusted = Arc::make_mut(&mut entrusted);
                tasks.iter().for_each(|(key, task)| entrusted.add(*key, task));
                if entrusted.volumes.len() > MAX_JOBS_WITH_VOLUMES {
                    entrusted
                        .volumes
                        .retain(|job, _| job_named(job).is_some_and(|job| self.jobs.contains_key(&job)));
                }
            }
            (WorkerStep::Withdraw(tasks), Some(_)) => {
                let entrusted = Arc::make_mut(&mut entrusted);
                tasks.iter().for_each(|(key, generation)| entrusted.withdraw(*key, *generation));
            }
            _ => return Ok(UNCHANGED),
        }
        let is_same = member == old && entrusted == self.entrusted_to(node);
        match member.worker {
            Some(_) => self.entrusted.insert(node, entrusted),
            None => self.entrusted.remove(&node),
        };
        if member != old {
            self.roster.insert(node, member);
        }
        Ok(Answer::done(!is_same))
    }

    fn check_other_full_node(&self, node: NodeId) -> Result<(), Refusal> {
        if self.full_nodes().any(|(id, member)| *id != node && !member.leaving) {
            return Ok(());
        }
        let hint = "first add a node with `covey cell token`, or run `covey node promote NODE`";
        Err(Refusal::conflict("the cell would be left without a full node", hint))
    }
}

// The part of the ledger that a worker gets (PROTOCOL need-to-know). It is built from an allowlist, so new
// ledger fields are excluded by default.

/// The keys of a job's document that a node needs to evaluate the job's metric rules.
const DOCUMENT_KEYS: [&str; 2] = ["name", "alert"];

impl Ledger {
    /// What the worker `node` needs for the tasks that are entrusted to it. Their specifications come with the offers.
    pub fn part_for(&self, node: NodeId) -> Ledger {
        let entrusted = self.entrusted_to(node);
        let running: BTreeSet<&JobKey> = entrusted.tasks.values().map(|task| &task.job).collect();
        let owners: BTreeSet<&String> = running.iter().map(|job| &job.owner).collect();
        let jobs = running.iter().copied().cloned();
        let mut part = Ledger {
            part_of: Some(node),
            cell: self.cell.clone(),
            applied: self.applied,
            level: self.level,
            clock_ms: self.clock_ms,
            activation: self.activation,
            placer: self.placer,
            upgrade: self.upgrade.as_deref().map(|upgrade| Arc::new(Upgrade { by: None, ..upgrade.clone() })),
            rotation: self.rotation.as_deref().map(|it| Arc::new(Rotation { by: None, ..it.clone() })),
            roster: self
                .roster
                .iter()
                .map(|(id, member)| (*id, redacted_member(member, *id == node)))
                .collect(),
            network: self.network.clone(),
            removed: self.removed.clone(),
            removals: self.removals.clone(),
            recoveries: Arc::new(self.last_recovery(node)),
            settings: Settings {
                alerts: Arc::new(self.rules_about(&running)),
                release_key: self.settings.release_key.clone(),
                log_forwarding: self.settings.log_forwarding.clone(),
                ..Settings::default()
            },
            ceilings: owners
                .iter()
                .filter_map(|&owner| Some((owner.clone(), *self.ceilings.get(owner)?)))
                .collect(),
            principals: owners.into_iter().filter_map(|owner| self.host_rights(owner)).collect(),
            jobs: jobs.filter_map(|job| Some((job.clone(), Arc::new(self.outline(&job)?)))).collect(),
            volumes: self.volumes.on_node(node),
            ..Ledger::default()
        };
        for (key, record) in self.secret_versions(&entrusted) {
            part.secrets.insert(&key, record);
        }
        // An empty record says that a removed node was a worker.
        let removed = self.removed.iter().filter(|id| self.entrusted.contains_key(id));
        part.entrusted.extend(removed.map(|id| (*id, Arc::default())));
        part.entrusted.insert(node, entrusted);
        part
    }

    fn outline(&self, job: &JobKey) -> Option<JobRecord> {
        let record = self.jobs.get(job)?;
        let key = |key: &&str| Some((String::from(*key), record.document.get(*key)?.clone()));
        Some(JobRecord {
            uid: record.uid,
            stopped: record.stopped,
            document: Value::Object(DOCUMENT_KEYS.iter().filter_map(key).collect()).into(),
            ..JobRecord::default()
        })
    }

    /// Returns just enough of each secret to detect a change. The worker fetches the value from the placer.
    fn secret_versions(&self, entrusted: &Entrusted) -> Vec<(SecretKey, SecretRecord)> {
        let keys = entrusted.tasks.values().flat_map(|task| {
            task.secrets.iter().map(|name| SecretKey { owner: task.job.owner.clone(), name: name.clone() })
        });
        let version = |key: SecretKey| {
            let SecretRecord { version, index, at_ms, bytes, ref sealed, .. } = **self.secrets.get(&key)?;
            let sealed = Sealed { authority: sealed.authority.clone(), text: String::new() };
            Some((
                key,
                SecretRecord {
                    version,
                    index,
                    at_ms,
                    by: None,
                    bytes,
                    sealed,
                    by_run: false,
                    earlier: Vec::new(),
                },
            ))
        };
        let log_headers = self.settings.log_forwarding.as_ref().and_then(|it| it.headers.clone());
        keys.chain(log_headers).filter_map(version).collect()
    }

    /// The rights of an owner that the node checks when it starts a task, or forwards a port.
    fn host_rights(&self, owner: &str) -> Option<(Principal, PrincipalRecord)> {
        let owner = Principal(owner.into());
        let record = self.principals.get(&owner)?;
        let is_needed =
            |right: &&String| [HOST_PATH, HOST_WRITE, HOST_NETWORK].iter().any(|it| right.starts_with(it));
        let rights = PrincipalRecord {
            grants: record.grants.iter().filter(is_needed).cloned().collect(),
            ..PrincipalRecord::new(record.role, 0, None)
        };
        Some((owner, rights))
    }

    fn rules_about(&self, jobs: &BTreeSet<&JobKey>) -> AlertSettings {
        let mut part = AlertSettings::default();
        for job in jobs {
            let rules =
                self.settings.alerts.rules.get(&job.owner).into_iter().flat_map(|own| own.values().flatten());
            for rule in rules.filter(|rule| rule.job.as_ref() == Some(&job.name)) {
                part.rules
                    .entry(job.owner.clone())
                    .or_default()
                    .insert(rule.name.clone(), Some(rule.clone()));
            }
        }
        part
    }

    /// The cell generation, and whether the node still has to report to it.
    fn last_recovery(&self, node: NodeId) -> Recoveries {
        let mut last = self.recoveries.list.last().cloned();
        if let Some(last) = &mut last {
            (last.digests, last.committed) = Default::default();
        }
        let unheard = self.recoveries.unheard.get(&node).into_iter().copied().collect();
        Recoveries { list: Vec::from_iter(last), unheard, ..Recoveries::default() }
    }
}

/// Returns what a worker may know about a member. A worker sees only its own labels and capacity, and
/// the public addresses that its packet rules need.
fn redacted_member(member: &Member, is_own: bool) -> Member {
    let labels = member.labels.iter().filter(|(key, _)| is_own || key.as_str() == PUBLIC_ADDRESS_LABEL);
    Member {
        name: member.name.clone(),
        admitted: member.admitted,
        addr: member.addr.clone(),
        network: MemberNetwork { routes: Vec::new(), ..member.network.clone() },
        leaving: member.leaving,
        draining: member.draining && is_own,
        labels: labels.map(|(key, value)| (key.clone(), value.clone())).collect(),
        worker: member.worker.as_ref().map(|worker| if is_own { worker.clone() } else { Default::default() }),
        ..Member::default()
    }
}
