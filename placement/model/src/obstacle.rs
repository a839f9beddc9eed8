//! The reasons why a task cannot run, as values with human-readable explanations.

use std::fmt;

use derive_more::Display;

use crate::{
    ids::Generation,
    image::Architecture,
    job::{
        Job,
        eligibility::ROLE,
        quantity::{format_cpu, format_duration},
    },
    resources::{CPU, DISK, MEMORY},
    sizing::{MAX_UNMEASURED_TASKS, SIZED_RESOURCES, Size},
    util::text::thousandths,
    volume::{Unavailability, UnavailableVolume},
};

/// Previews truncate an obstacle's text to this length, because they contain one per task.
pub const MAX_SHOWN_BYTES: usize = 400;

/// An obstacle names at most this many nodes, and only counts the rest.
pub const MAX_NAMED_NODES: usize = 20;

/// A reason why a task is not running, and the nodes to which it applies. An empty list means all nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    pub reason: Infeasible,
    /// Names of nodes, at most [`MAX_NAMED_NODES`].
    pub nodes: Vec<String>,
    /// The number of affected nodes that are not named.
    pub more: usize,
}

/// Why a task cannot be placed or replaced.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, strum::VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum Infeasible {
    /// A problem with the job's document, image or state, described in a sentence.
    Job(String),
    /// The cell has no nodes.
    NoNode,
    /// The node does not have enough of a resource free. Amounts are in the resource's unit.
    InsufficientResource {
        resource: String,
        wanted: u64,
        free: u64,
        capacity: u64,
    },
    /// The node has less of the resource than it reserves for production, and the task is not production.
    ReservedForProd {
        resource: String,
        reserved: u64,
    },
    /// Only `fitting` of a gang's tasks have a place now.
    GangDoesNotFit {
        tasks: u32,
        fitting: u32,
    },
    /// Even the empty cell could hold no more than `most` of a gang's tasks.
    GangTooLarge {
        tasks: u32,
        most: u32,
    },
    /// As many of the job's tasks are active as its `parallelism` allows.
    Parallelism {
        most: u32,
    },
    /// The job's place, counted from 1, among the jobs of its priority that wait for room.
    InQueue {
        place: usize,
        jobs: usize,
        priority: u32,
    },
    /// The room that becomes free on the node is reserved for this job.
    HasReservation,
    /// The task would fit on the node, but the room is reserved for a task that is ahead of it.
    ReservedForOther,
    /// The node has too few free ports.
    InsufficientPorts {
        wanted: u64,
        free: u64,
    },
    /// The task needs this port of the node, which another task on the host network has.
    HostPortTaken(u16),
    /// The node cannot give tasks an address. The text names the node, the cause and the fix.
    NoTaskNetwork(String),
    /// No node satisfies a constraint of `require`. `values` are the values that the nodes have.
    NoMatchingNode {
        constraint: String,
        label: String,
        values: Vec<String>,
    },
    /// The node does not satisfy a constraint of `require`.
    UnmetConstraint {
        constraint: String,
        label: String,
        value: Option<String>,
    },
    /// The nodes do not satisfy a constraint of `require`, and have too many different label values to list.
    OtherValues {
        constraint: String,
    },
    /// The task's image has no variant for the node's architecture.
    NoVariant(Architecture),
    /// The node has this taint, which the job does not tolerate.
    Taint(String),
    /// The nodes with the same value of this label have as many tasks of the job as `max_per` allows.
    MaxPer {
        label: String,
        most: u32,
    },
    /// The node has as many tasks of the job as it gets before the job's memory use is known.
    Unmeasured,
    /// This job of the task's `depends_on` has no node yet, and may need the room.
    Dependency {
        job: String,
    },
    /// The task is a sidecar of this job, whose task 0 is on this node.
    Sidecar {
        job: String,
    },
    /// The task is a sidecar of this job, whose task 0 is stopped or does not exist.
    NoMainTask {
        job: String,
    },
    /// The task's sidecar, which is this job, has its volumes on this node.
    VolumeOfSidecar {
        job: String,
    },
    /// Lower-priority prod tasks hold the resources that the task needs, but prod never evicts prod.
    ProdIsNotEvicted,
    Gone,
    /// The node has not reported to this placer yet.
    NotReported,
    /// The node has not reported to this placer yet, and this index may be running there
    /// (PROTOCOL wait-for-reports).
    MayRunThere,
    /// The node has no session with the placer now.
    Disconnected,
    /// The node refused or abandoned the task, for the given reason.
    Refused(String),
    /// The task is running on the node but is unhealthy, for the given reason.
    Unhealthy(String),
    /// The task was offered to the node, which has not responded yet.
    Offered,
    /// An earlier copy of this index must end first.
    StoppingCopy {
        generation: Generation,
    },
    /// The task has completed, but the ledger has not recorded that yet.
    RecordingCompletion,
    /// The task waits for the other tasks of its gang, or for their next attempt. The string explains which.
    GangWaits(String),
    /// A drain waits for a one-off command.
    OneOffRuns {
        has_deadline: bool,
    },
    /// The present stage of the job's update is for nodes with other labels.
    OtherStage,
    /// The task's copy was lost before the new version had passed on any node, so it starts with the old
    /// version.
    Untried,
    /// The task waits for this job, which is not ready yet.
    After {
        job: String,
    },
    /// The task waits for a job that will not become ready. `why` is a clause such as `prep failed`.
    AfterFailed {
        why: String,
    },
    /// The task's alloc cannot accept it, or a task in this alloc may not be disrupted. The string explains
    /// which.
    Alloc(String),
    /// The task's alloc, `SET/INDEX`, is being placed or moved.
    AllocNotReady(String),
    /// The task is a strict singleton, and its copy on the node may still hold the lease.
    Lease {
        lease_ms: u64,
    },
    /// The task is a strict singleton, and these nodes have not been heard from since a recovery.
    Unheard,
    /// `nodes` nodes were lost at once, so the brake limits replacements to `rate` tasks per second.
    Brake {
        nodes: u32,
        rate: u32,
    },
    /// The cell is frozen, and this step waits for the thaw.
    Frozen(FrozenStep),
    /// The node is being drained.
    Draining,
    /// The node's machine is shutting down.
    ShuttingDown,
    /// The disk with the node's data directory has failed.
    DiskFailed,
    /// The same index of an older job of this name has not ended yet.
    OlderJob,
    /// The task may only start on the node that has the data of this volume.
    Volume {
        volume: String,
    },
    /// The task waits until its data is available again.
    VolumeUnavailable(Box<UnavailableVolume>),
    /// This volume of the task's stack belongs to another job.
    VolumeOfOtherService {
        volume: String,
        job: String,
    },
    /// The node has not renamed the volumes yet.
    RenamingVolumes,
    /// The node cannot hold a copy of mirrored volumes, for the given reason.
    CannotMirror(String),
    /// The node's disk has no room for a disk image of this size.
    NoRoomForDiskImage {
        bytes: u64,
    },
    /// The task would fit on the node, but the room is taken by disk images or kept for a failover.
    ReservedForMirrors,
    /// The task waits while its mirrored volumes get another primary. The string describes the present step.
    Handover(String),
    /// The task's mirrored volumes cannot leave their node. The string explains why.
    NoHandover(String),
    /// The current copy must stay up, because at most `limit` of the job's tasks may be down at once and
    /// `index` already is.
    DisruptionLimit {
        index: u32,
        limit: u32,
    },
    /// The current copy must stay up until this task of another member of its stack is back.
    Member {
        job: String,
        index: u32,
    },
    /// The task is next in its update, after the pause that `update.delay` sets.
    UpdateDelay {
        delay_ms: u64,
    },
    /// A running batch task stays on its draining node until the deadline, so that its work is not lost.
    MayFinish,
    /// A drain is blocked by the disruption limit, because `index` is down and cannot be placed.
    DrainWaitsForPlace {
        index: u32,
    },
}

/// What the placer does not do while the cell is frozen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display)]
pub enum FrozenStep {
    #[display("it gets no node")]
    Placement,
    #[display("no task is preempted for it")]
    Preemption,
    #[display("its update waits")]
    Update,
    #[display("its restart waits")]
    Restart,
    #[display("it does not move to another node")]
    Move,
}

impl Infeasible {
    /// Whether the obstacle would remain even if all nodes were empty and connected.
    pub fn is_permanent(&self) -> bool {
        match self {
            Infeasible::Job(_)
            | Infeasible::AfterFailed { .. }
            | Infeasible::NoMatchingNode { .. }
            | Infeasible::NoVariant(_)
            | Infeasible::GangTooLarge { .. }
            | Infeasible::Taint(_)
            | Infeasible::UnmetConstraint { .. }
            | Infeasible::OtherValues { .. } => true,
            Infeasible::InsufficientResource { wanted, capacity, .. } => wanted > capacity,
            _ => false,
        }
    }

    /// The dotted key of the job that asks for what is missing.
    pub fn key(&self) -> Option<String> {
        match self {
            Infeasible::InsufficientResource { resource, .. } => {
                Some(format!("task.{}", resource_name(resource)))
            }
            Infeasible::MaxPer { label, .. } => Some(format!("max_per.{label}")),
            Infeasible::DrainWaitsForPlace { .. } => Some("max_unavailable".to_owned()),
            _ => None,
        }
    }

    /// Whether the task had data in this cell and cannot reach it now. Such a wait can last indefinitely.
    pub fn is_cut_off_from_data(&self) -> bool {
        matches!(self, Infeasible::VolumeUnavailable(volume) if volume.cause != Unavailability::NotRestored)
    }

    /// Whether the task only waits for its turn to be taken down.
    pub fn is_turn(&self) -> bool {
        matches!(self, Infeasible::Member { .. } | Infeasible::UpdateDelay { .. })
    }

    /// Whether the obstacle is transient: it clears by itself soon, or when another task's obstacles do.
    pub fn is_passing(&self) -> bool {
        matches!(
            self,
            Infeasible::Offered
                | Infeasible::StoppingCopy { .. }
                | Infeasible::AllocNotReady(_)
                | Infeasible::Brake { .. }
                | Infeasible::Frozen(_)
                | Infeasible::Lease { .. }
                | Infeasible::RecordingCompletion
                | Infeasible::GangWaits(_)
                | Infeasible::OneOffRuns { .. }
                | Infeasible::Handover(_)
                | Infeasible::Untried
                | Infeasible::Unmeasured
                | Infeasible::Parallelism { .. }
                | Infeasible::Dependency { .. }
                | Infeasible::DisruptionLimit { .. }
                | Infeasible::Member { .. }
                | Infeasible::UpdateDelay { .. }
                | Infeasible::MayFinish
                | Infeasible::DrainWaitsForPlace { .. }
        )
    }
}

impl Obstacle {
    /// Creates an obstacle that applies to all nodes.
    pub fn everywhere(reason: Infeasible) -> Obstacle {
        Obstacle { reason, nodes: Vec::new(), more: 0 }
    }

    /// Creates an obstacle that applies to one node.
    pub fn on(reason: Infeasible, node: &str) -> Obstacle {
        Obstacle::on_many(reason, [node], 1)
    }

    /// Creates an obstacle that applies to `count` nodes, and names the first few.
    pub fn on_many<'n>(
        reason: Infeasible,
        names: impl IntoIterator<Item = &'n str>,
        count: usize,
    ) -> Obstacle {
        let nodes: Vec<String> = names.into_iter().take(MAX_NAMED_NODES).map(String::from).collect();
        Obstacle { reason, more: count.saturating_sub(nodes.len()), nodes }
    }

    /// Returns the human-readable explanation.
    pub fn text(&self) -> String {
        self.to_string()
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = self.names();
        let many = self.nodes.len() > 1;
        let (is, has) = if many { ("are", "have") } else { ("is", "has") };
        match &self.reason {
            Infeasible::Job(text) | Infeasible::Alloc(text) | Infeasible::NoTaskNetwork(text) => {
                f.write_str(text)
            }
            Infeasible::AllocNotReady(alloc) => write!(f, "it waits for its alloc {alloc}"),
            Infeasible::Lease { lease_ms } => write!(
                f,
                "it is a strict singleton and may still run on {nodes}: it starts when its lease of {} has ended",
                format_duration(*lease_ms)
            ),
            Infeasible::Unheard => write!(
                f,
                "it is a strict singleton and may run on {nodes}, which the recovery has not reached; if {} off: \
                 `covey cell recover --off {}`",
                if many { "they are" } else { "it is" },
                self.nodes.join(",")
            ),
            Infeasible::NoVariant(of) => {
                write!(f, "its image has no variant for {}, the architecture of {nodes}", of.name())
            }
            Infeasible::Brake { nodes, rate } => write!(
                f,
                "the brake is on: {nodes} nodes were lost at once, so tasks start at {rate} a second"
            ),
            Infeasible::Frozen(step) => write!(f, "{step} while the cell is frozen"),
            Infeasible::NoNode => f.write_str("the cell has no node"),
            Infeasible::InsufficientResource { resource, wanted, free, capacity } => {
                let (wanted, left) = wanted_and_left(resource, *wanted, *free, *capacity);
                let name = resource_name(resource);
                let most = if many { "at most " } else { "" };
                write!(f, "{name}: needs {wanted}, {most}{left} free on {nodes}")
            }
            Infeasible::ReservedForProd { resource, reserved } => {
                let name = resource_name(resource);
                let reserved = format_amount(resource, *reserved);
                write!(f, "{name}: less than {reserved} free on {nodes}, reserved for production")
            }
            Infeasible::GangDoesNotFit { tasks, fitting } => {
                write!(f, "the gang's tasks start together, and there is room for {fitting} of {tasks}")?;
                if *fitting > 0 {
                    f.write_str(" (the free amounts shown exclude that room)")?;
                }
                Ok(())
            }
            Infeasible::GangTooLarge { tasks, most } => {
                write!(f, "even the empty cell could hold only {most} of the gang's {tasks} tasks")
            }
            Infeasible::Parallelism { most } => {
                write!(f, "it waits for its turn, because `parallelism` = {most} is reached")
            }
            Infeasible::InQueue { place, jobs, priority } => {
                write!(f, "the job is number {place} of {jobs} in the queue of priority {priority}")
            }
            Infeasible::HasReservation => {
                write!(f, "room is reserved for the job on {nodes}, as the batch tasks there end")
            }
            Infeasible::ReservedForOther => {
                write!(f, "the free room on {nodes} is reserved for a job that is ahead in the queue")
            }
            Infeasible::InsufficientPorts { wanted, free } => {
                write!(f, "ports: needs {wanted}, {free} free on {nodes}")
            }
            Infeasible::HostPortTaken(port) => write!(f, "another task has the host port {port} on {nodes}"),
            Infeasible::NoMatchingNode { constraint, label, values } => match &values[..] {
                _ if constraint.contains("!=") => write!(f, "no node satisfies {constraint}"),
                [] => write!(f, "no node has {constraint}"),
                _ => {
                    let values = values.join(&format!(", {label}="));
                    write!(f, "no node has {constraint}, only {label}={values}")
                }
            },
            Infeasible::UnmetConstraint { label, value: Some(_), .. } if label == ROLE => write!(
                f,
                "it needs a full node (for `require`, `backup`, `identity`, or as the proxy), not a worker like {nodes}"
            ),
            Infeasible::UnmetConstraint { constraint, label, value } => match value {
                Some(value) => write!(f, "it requires {constraint}, but {label} is {value} on {nodes}"),
                None => write!(f, "it requires {constraint}, but {nodes} {has} no label {label}"),
            },
            Infeasible::OtherValues { constraint } => {
                write!(f, "it requires {constraint}, which is not true of {nodes}")
            }
            Infeasible::ProdIsNotEvicted => {
                f.write_str("it would need to evict prod tasks, which covey never does")
            }
            Infeasible::Taint(taint) => {
                write!(f, "{nodes} {has} the taint {taint}, which is not in `tolerate`")
            }
            Infeasible::MaxPer { label, most } => {
                write!(f, "`max_per` {label} = {most} is reached on {nodes}")
            }
            Infeasible::Unmeasured => write!(
                f,
                "its memory use is unknown, so at most {MAX_UNMEASURED_TASKS} tasks start on {nodes} until one has been measured"
            ),
            Infeasible::Dependency { job } => write!(f, "it depends on {job}, which is placed first"),
            Infeasible::Sidecar { job } => write!(f, "it is a sidecar of {job}/0, which is on {nodes}"),
            Infeasible::NoMainTask { job } => {
                write!(f, "it is a sidecar of {job}/0, which is stopped or does not exist")
            }
            Infeasible::VolumeOfSidecar { job } => {
                write!(f, "the volumes of its sidecar {job} are on {nodes}")
            }
            Infeasible::Gone => write!(f, "{nodes} {is} gone"),
            Infeasible::Draining => write!(f, "{nodes} {is} being drained"),
            Infeasible::ShuttingDown => write!(f, "{nodes} {is} shutting down"),
            Infeasible::DiskFailed => write!(f, "the disk of {nodes} has failed"),
            Infeasible::After { job } => write!(f, "it starts after {job}, which is not ready yet"),
            Infeasible::AfterFailed { why } => write!(f, "{why}, and this job starts after it"),
            Infeasible::Untried => {
                f.write_str("its copy was lost before the new version had passed: it gets the old one")
            }
            Infeasible::OtherStage => write!(f, "the update has not reached {nodes} yet"),
            Infeasible::NotReported => write!(f, "{nodes} {has} not reported to the placer yet"),
            Infeasible::MayRunThere => {
                write!(f, "it may be running on {nodes}, which {has} not reported to the new placer yet")
            }
            Infeasible::Disconnected => write!(f, "{nodes} {has} no connection to the placer"),
            Infeasible::Refused(why) | Infeasible::Unhealthy(why) => write!(f, "{nodes}: {why}"),
            Infeasible::Offered => write!(f, "it was offered to {nodes}, which has not answered yet"),
            Infeasible::StoppingCopy { generation } => {
                write!(f, "its copy {generation} on {nodes} must end first")
            }
            Infeasible::Volume { volume } => write!(f, "the data of its volume {volume} is on {nodes}"),
            Infeasible::VolumeUnavailable(volume) => write!(f, "{volume}"),
            Infeasible::VolumeOfOtherService { volume, job } => write!(
                f,
                "the stack's volume {volume} belongs to {job}, on {nodes}: if that job still runs, stop it and run the Compose file again"
            ),
            Infeasible::RenamingVolumes => {
                write!(f, "{nodes} {has} not finished renaming the task's volumes")
            }
            Infeasible::CannotMirror(why) => {
                write!(f, "{nodes} cannot hold volumes with `copies = 2`: {why}")
            }
            Infeasible::NoRoomForDiskImage { bytes } => write!(
                f,
                "disk: its mirrored volumes need {}, which is not free on {nodes}; free some space, or give new \
                 volumes a smaller `size` (the default is {} each)",
                format_amount(DISK, *bytes),
                format_amount(DISK, crate::mirror::DEFAULT_VOLUME_BYTES)
            ),
            Infeasible::ReservedForMirrors => {
                write!(f, "the free room on {nodes} is reserved for mirrored volumes and their failover")
            }
            Infeasible::OneOffRuns { has_deadline: true } => {
                write!(
                    f,
                    "it is a one-off command, which fails unless it ends before the deadline of the drain"
                )
            }
            Infeasible::OneOffRuns { has_deadline: false } => {
                write!(f, "it is a one-off command, and the drain has no deadline, so it waits for its end")
            }
            Infeasible::GangWaits(text) | Infeasible::Handover(text) | Infeasible::NoHandover(text) => {
                f.write_str(text)
            }
            Infeasible::RecordingCompletion => f.write_str("its completion is being recorded"),
            Infeasible::OlderJob => write!(f, "an older job of this name has not ended on {nodes} yet"),
            Infeasible::MayFinish => write!(f, "it has until the deadline of the drain to finish on {nodes}"),
            Infeasible::DrainWaitsForPlace { index } => write!(
                f,
                "index {index} has no place, and no more tasks of the job may be down (`max_unavailable`); \
                 `covey node drain {nodes} --deadline 10m` stops it anyway"
            ),
            Infeasible::Member { job, index } => write!(
                f,
                "it waits until {job}/{index} is ready: services with the same image and their own volumes go down one at a time"
            ),
            Infeasible::UpdateDelay { delay_ms } => {
                write!(f, "the update pauses for {} between two tasks (`delay`)", format_duration(*delay_ms))
            }
            Infeasible::DisruptionLimit { index, limit } => {
                let limit = if *limit == 1 { "one".to_string() } else { limit.to_string() };
                write!(
                    f,
                    "its copy on {nodes} is replaced after index {index} has settled: {limit} at a time"
                )
            }
        }
    }
}

impl Obstacle {
    /// Lists the nodes as `n1`, `n1 and n2`, or `n1, n2, n3 and 97 more`.
    fn names(&self) -> String {
        match &self.nodes[..] {
            [] => "any node".into(),
            [one] => one.clone(),
            [head @ .., last] if head.len() < 4 => format!("{} and {last}", head.join(", ")),
            all => format!("{} and {} more", all[..3].join(", "), all.len() - 3 + self.more),
        }
    }
}

// Formats resource amounts in human-readable units.

/// Describes a shortage without the node's capacity, as in "memory: needs 9 GiB, 3.2 GiB free".
pub fn shortage_text(resource: &str, wanted: u64, free: u64) -> String {
    let name = resource_name(resource);
    if wanted <= free {
        // There is enough, but it is reserved for production.
        return format!("{name}: the rest is reserved for production");
    }
    let wanted = in_unit(resource, wanted, Round::Up);
    let free = in_unit(resource, free, Round::Down);
    format!("{name}: needs {}, {} free", join(&wanted), join(&free))
}

/// Formats an amount as in a job file: `3.2GiB`, `250m`. Rounded down.
pub fn format_amount(resource: &str, amount: u64) -> String {
    match resource {
        CPU => format_cpu(amount),
        MEMORY | DISK => {
            let Amount { number, unit } = bytes(amount, Round::Down);
            // Fractions of a MiB do not matter.
            let number = if matches!(unit, "GiB" | "TiB") {
                number.as_str()
            } else {
                number.split('.').next().unwrap_or(&number)
            };
            format!("{number}{unit}")
        }
        _ => amount.to_string(),
    }
}

impl Job {
    /// Returns a note for each resource whose `max` is above `largest`, the most that any node has.
    pub fn notes_on_limits_above(&self, largest: Size) -> Vec<String> {
        let mut notes = Vec::new();
        for resource in SIZED_RESOURCES {
            let highest = self.templates().filter_map(|task| task.automatic.get(resource)?.max).max();
            let Some(max) = highest.filter(|max| *max > largest.get(resource)) else { continue };
            let key = resource_name(resource);
            let holder = if self.alloc.is_some() { "alloc" } else { "node" };
            notes.push(format!(
                "{}: `{key}.max` is {}, but the largest node has {}; the limit will be the {holder}'s {key}",
                self.name,
                format_amount(resource, max),
                format_amount(resource, largest.get(resource)),
            ));
        }
        notes
    }
}

/// The name that users write: `cpu`, `memory`.
pub fn resource_name(resource: &str) -> &str {
    match resource {
        MEMORY => "memory",
        DISK => "disk",
        CPU => "cpu",
        other => other,
    }
}

/// A formatted number and its unit, which may be empty.
struct Amount {
    number: String,
    unit: &'static str,
}

fn join(amount: &Amount) -> String {
    match amount.unit {
        "" => amount.number.clone(),
        unit => format!("{} {unit}", amount.number),
    }
}

/// Returns the requested amount, and "3.2 of 4 GiB". The request is rounded up and the free amount down, so that the shortage stays
/// visible.
fn wanted_and_left(resource: &str, wanted: u64, free: u64, capacity: u64) -> (String, String) {
    let free = in_unit(resource, free, Round::Down);
    let capacity = in_unit(resource, capacity, Round::Down);
    let free = if free.unit == capacity.unit || free.number == "0" { free.number } else { join(&free) };
    (join(&in_unit(resource, wanted, Round::Up)), format!("{free} of {}", join(&capacity)))
}

#[derive(Clone, Copy, PartialEq)]
enum Round {
    Up,
    Down,
}

/// Formats an amount as a number and its unit.
fn in_unit(resource: &str, amount: u64, round: Round) -> Amount {
    match resource {
        MEMORY | DISK => bytes(amount, round),
        CPU => Amount { number: thousandths(amount), unit: if amount == 1000 { "core" } else { "cores" } },
        _ => Amount { number: amount.to_string(), unit: "" },
    }
}

fn bytes(amount: u64, round: Round) -> Amount {
    const UNITS: [(&str, u64); 4] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    let Some((unit, size)) = UNITS.into_iter().find(|(_, size)| amount >= *size) else {
        return Amount { number: amount.to_string(), unit: "B" };
    };
    let scaled = u128::from(amount) * 10;
    let tenths = match round {
        Round::Up => scaled.div_ceil(u128::from(size)),
        Round::Down => scaled / u128::from(size),
    };
    Amount { number: thousandths(tenths as u64 * 100), unit }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::{CPU, MEMORY};

    fn short(resource: &str, wanted: u64, free: u64, capacity: u64, nodes: &[&str]) -> String {
        let reason = Infeasible::InsufficientResource { resource: resource.into(), wanted, free, capacity };
        Obstacle::on_many(reason, nodes.iter().copied(), nodes.len()).text()
    }

    #[test]
    fn in_the_users_units() {
        const G: u64 = 1 << 30;
        for (text, wanted) in [
            (
                short(MEMORY, 9 * G, 33 * G / 10, 4 * G, &["n1"]),
                "memory: needs 9 GiB, 3.2 of 4 GiB free on n1",
            ),
            (short(MEMORY, G + 1, G, 4 * G, &["n1"]), "memory: needs 1.1 GiB, 1 of 4 GiB free on n1"),
            (short(MEMORY, G, 0, 4 * G, &["n1"]), "memory: needs 1 GiB, 0 of 4 GiB free on n1"),
            (short(MEMORY, G, 300 << 20, G, &["n1"]), "memory: needs 1 GiB, 300 MiB of 1 GiB free on n1"),
            (
                short(CPU, 2500, 250, 4000, &["n1", "n2"]),
                "cpu: needs 2.5 cores, at most 0.25 of 4 cores free on n1 and n2",
            ),
            (short("gpu", 2, 0, 1, &["n1"]), "gpu: needs 2, 0 of 1 free on n1"),
        ] {
            assert_eq!(text, wanted);
        }
    }

    #[test]
    fn names_of_many_nodes() {
        let names: Vec<String> = (1..=100).map(|i| format!("n{i}")).collect();
        let text =
            |n: usize| Obstacle::on_many(Infeasible::Gone, names[..n].iter().map(String::as_str), n).text();
        assert_eq!(
            [text(1), text(3), text(100)],
            vec!["n1 is gone", "n1, n2 and n3 are gone", "n1, n2, n3 and 97 more are gone"][..]
        );
    }
}
