//! Preemption: an offered task takes the place of tasks of lower priority (PROTOCOL victims-in-offer,
//! victim-priority, deferred-victims, wait-for-victims).
//!
//! The task is accepted with its victims in its record, and counts in the allocations from then on. Once the record is on
//! disk the victims end, deferred ones only when the placer stops them. The task starts when none is left.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    capacity::FreeCapacity,
    gpu_pool::{GpuClaim, GpuPools},
    ids::JobKey,
    node::Allocations,
    obstacle::shortage_text,
    preemption::{MAX_VICTIMS, Victim, may_preempt},
    task::TaskSpec,
};
use wire::OfferRefusal;

use crate::{
    event::of_cell,
    node::{
        NodeCore,
        task::{Goal, Notice, Task, Writing},
    },
    record::{CopyId, Preemption, Stopping},
};

/// The maximum grace period of a task that is blocking a higher-priority task.
const MAX_VICTIM_GRACE_MS: u64 = 30_000;

type PortNumbers = BTreeMap<String, u16>;
type GpuClaims<'a> = BTreeMap<CopyId, GpuClaim<'a>>;

fn copy_of(victim: &Victim) -> CopyId {
    CopyId { key: victim.key, generation: victim.generation }
}

/// Returns what is free for `spec` after the `leaving` allocations are released. `staying` are the tasks that still
/// share GPUs then.
fn free_without(
    free: &FreeCapacity,
    leaving: &Allocations,
    staying: &GpuClaims<'_>,
    spec: &TaskSpec,
) -> FreeCapacity {
    let mut free = free.clone();
    leaving.bands.iter().for_each(|(band, sums)| free.release(*band, &sums.request, &sums.reservation));
    GpuPools::new(staying.values().copied()).credit(&mut free, spec.gpu_pool());
    free
}

impl Task {
    /// Returns the copies that must leave before this task can start.
    pub(crate) fn victims(&self) -> &[Victim] {
        self.record.preemption.as_ref().filter(|_| self.goal != Goal::Remove).map_or(&[], |p| &p.victims)
    }

    pub(crate) fn preempted_by(&self) -> Option<&JobKey> {
        self.record.stopping.as_ref()?.preempted_by.as_ref()
    }

    /// The time from SIGTERM to SIGKILL.
    pub(crate) fn grace_ms(&self) -> u64 {
        let most = if self.awaited || self.preempted_by().is_some() { MAX_VICTIM_GRACE_MS } else { u64::MAX };
        self.record.spec.grace_ms.min(most)
    }

    /// Returns whether the task will release its resources without a further command.
    pub(crate) fn is_leaving(&self) -> bool {
        self.goal == Goal::Remove || self.record.outcome.is_some()
    }

    fn yields_to(&self, other: &TaskSpec) -> bool {
        may_preempt(other.priority, self.record.spec.band, self.record.spec.priority)
    }

    /// `OWNER/JOB/INDEX`.
    pub(crate) fn name(&self) -> String {
        format!("{}/{}", self.record.spec.job, self.record.key.index)
    }
}

impl NodeCore {
    /// Finds resources and ports for an offered task, using those of the named victims only if necessary.
    /// Does not stop any task.
    pub(crate) fn find_room(
        &mut self,
        spec: &TaskSpec,
        named: &[Victim],
        alternatives: Option<String>,
    ) -> Result<(PortNumbers, Option<Box<Preemption>>), OfferRefusal> {
        if spec.alloc.is_some() {
            return Ok((self.allocate_ports(spec, &[])?, None));
        }
        let free = self.allocations().free_capacity(&self.config.node.capacity);
        let candidates = self.candidates(spec, named);
        let reserved = free.reserved_from(spec.band).map(|(name, _)| (name, spec.request.get(name), 0));
        let room = free_without(&free, &self.held_by(&candidates), &self.gpu_claims(&candidates), spec);
        let short = room.first_shortage(spec.band, &spec.request);
        if let Some((resource, wanted, free)) = reserved.or(short) {
            return Err(OfferRefusal::Short { resource: resource.to_string(), wanted, free });
        }
        let ports = self.allocate_ports(spec, &candidates)?;
        let victims = self.required_victims(spec, None, &ports, &free, &candidates).unwrap_or(candidates);
        let shortage = match free.first_shortage(spec.band, &spec.request) {
            _ if victims.is_empty() => return Ok((ports, None)),
            Some((resource, wanted, free)) => shortage_text(resource, wanted, free),
            None => format!("ports: needs {}", ports.len()),
        };
        Ok((ports, Some(Box::new(Preemption { victims, shortage, alternatives }))))
    }

    /// Returns the victim's task if it still holds resources.
    fn present(&self, victim: &Victim) -> Option<&Task> {
        self.tasks.get(&copy_of(victim)).filter(|task| task.is_allocated())
    }

    /// Returns the first task that is waiting for `victim` and is allowed to preempt it.
    fn preemptor_of(&self, victim: &Task) -> Option<CopyId> {
        let waits = |task: &Task| task.victims().iter().any(|v| copy_of(v) == victim.record.copy_id());
        let found = self.tasks.iter().find(|(_, task)| victim.yields_to(&task.record.spec) && waits(task));
        found.map(|(copy, _)| *copy)
    }

    /// Returns the copies whose resources a task may claim, without duplicates. Copies that are leaving
    /// anyway come first, whether named or not, followed by the other named victims in order.
    fn candidates(&self, spec: &TaskSpec, named: &[Victim]) -> Vec<Victim> {
        if named.is_empty() {
            return Vec::new();
        }
        // Exclude copies whose uncapped grace period could delay the new task for a long time.
        let leaving =
            self.tasks.iter().filter(|(_, task)| task.is_leaving() && (task.awaited || task.yields_to(spec)));
        let leaving =
            leaving.map(|(copy, _)| Victim { key: copy.key, generation: copy.generation, deferred: false });
        let mut seen = BTreeSet::new();
        let allowed = |victim: Victim| {
            let task = self.present(&victim).filter(|_| seen.insert(copy_of(&victim)))?;
            if task.is_leaving() || task.yields_to(spec) {
                return Some(victim);
            }
            // Only its existing preemptor may stop this victim.
            self.preemptor_of(task).map(|_| Victim { deferred: true, ..victim })
        };
        let mut all: Vec<Victim> =
            named.iter().copied().chain(leaving).filter_map(allowed).take(MAX_VICTIMS).collect();
        all.sort_by_key(|victim| self.stays(victim));
        all
    }

    /// Whether a victim has yet to be told to end.
    fn stays(&self, victim: &Victim) -> bool {
        self.present(victim).is_some_and(|task| !task.is_leaving())
    }

    fn held_by(&self, victims: &[Victim]) -> Allocations {
        let mut held = Allocations::default();
        for task in victims.iter().filter_map(|victim| self.present(victim)) {
            held.add(task.record.spec.band, &task.counted_request(), &task.reservation());
        }
        held
    }

    /// Returns the claims of the tasks that share GPUs, apart from `leaving`.
    pub(crate) fn gpu_claims(&self, leaving: &[Victim]) -> BTreeMap<CopyId, GpuClaim<'_>> {
        let mut claims: GpuClaims<'_> =
            self.tasks.iter().filter_map(|(copy, task)| Some((*copy, task.gpu_claim()?))).collect();
        claims.retain(|copy, _| leaving.iter().all(|victim| copy_of(victim) != *copy));
        claims
    }

    /// Returns the ports of a task. On the host network, those without a number get free ones. If there are too
    /// few, the task also takes the ports of the first candidates.
    fn allocate_ports(
        &mut self,
        spec: &TaskSpec,
        candidates: &[Victim],
    ) -> Result<PortNumbers, OfferRefusal> {
        let fixed = &spec.container.container_ports;
        if !spec.container.network.is_host() || spec.ports.is_empty() {
            return Ok(fixed.clone());
        }
        let stays = |copy: &CopyId| candidates.iter().all(|victim| copy_of(victim) != *copy);
        let staying = self.tasks.iter().filter(|(copy, task)| task.holds_resources() && stays(copy));
        if staying
            .flat_map(|(_, task)| task.record.host_ports())
            .any(|port| fixed.values().any(|own| *own == port))
        {
            return Err(OfferRefusal::NoPort { free: 0 });
        }
        let unnumbered: Vec<String> =
            spec.ports.iter().filter(|name| !fixed.contains_key(*name)).cloned().collect();
        let mut released = BTreeSet::new();
        let mut next = candidates.iter();
        loop {
            let mut used = self.ports_used(&released);
            used.extend(fixed.values());
            match self.ports.allot(&unnumbered, &used, self.now.mono_ms) {
                Ok(ports) => return Ok(ports.into_iter().chain(fixed.clone()).collect()),
                Err(free) => released.insert(copy_of(next.next().ok_or(OfferRefusal::NoPort { free })?)),
            };
        }
    }

    /// Returns the candidates that must be preempted, sparing as many as possible from the end of the list.
    /// Returns `None` if even all of them would not be enough. `own` is the task's copy, if it was accepted already.
    fn required_victims(
        &self,
        spec: &TaskSpec,
        own: Option<CopyId>,
        ports: &PortNumbers,
        free: &FreeCapacity,
        candidates: &[Victim],
    ) -> Option<Vec<Victim>> {
        let fits = |leaving: &Allocations, staying: &GpuClaims<'_>| {
            free_without(free, leaving, staying, spec).first_shortage(spec.band, &spec.request).is_none()
        };
        let mut staying = self.gpu_claims(candidates);
        staying.retain(|copy, _| Some(*copy) != own);
        let mut leaving = Some(self.held_by(candidates)).filter(|leaving| fits(leaving, &staying))?;
        let mut needed = Vec::new();
        for victim in candidates.iter().rev() {
            let Some(task) = self.present(victim) else { continue };
            let band = task.record.spec.band;
            let held = task.counted_request();
            let reservation = task.reservation();
            let has_its_port = spec.container.network.is_host()
                && task.record.host_ports().any(|port| ports.values().any(|own| *own == port));
            leaving.remove(band, &held, &reservation);
            staying.extend(task.gpu_claim().map(|claim| (copy_of(victim), claim)));
            if has_its_port || !fits(&leaving, &staying) {
                staying.remove(&copy_of(victim));
                leaving.add(band, &held, &reservation);
                needed.push(*victim);
            }
        }
        needed.reverse();
        Some(needed)
    }

    /// Takes the next step for each task that waits for victims. Called after every event.
    pub(crate) fn advance_preemptions(&mut self) {
        let waiting = self.tasks.iter().filter(|(_, task)| !task.victims().is_empty());
        let mut waiting: Vec<_> = waiting.map(|(copy, task)| (task.record.spec.priority, *copy)).collect();
        // Handle the highest priority first, because lower-priority tasks may depend on its victims or be
        // victims themselves.
        waiting.sort_unstable();
        for (_, copy) in waiting.into_iter().rev() {
            self.advance_preemption(copy);
        }
    }

    fn advance_preemption(&mut self, copy: CopyId) {
        self.update_task_list();
        let Some(task) = self.tasks.get(&copy).filter(|task| !task.victims().is_empty()) else { return };
        let spec = task.record.spec.clone();
        let mut victims = self.remaining_victims(task);
        // Until the preemptor's record is on disk, victims may be spared, but none is stopped.
        if matches!(task.writing, Some((_, Writing::Accept))) {
            if task.victims() != victims {
                self.set_victims(copy, victims);
            }
            return;
        }
        let is_safe = |other: &&Task| {
            !other.is_leaving() && !other.yields_to(&spec) && self.preemptor_of(other).is_none()
        };
        if let Some(other) = victims.iter().filter_map(|victim| self.present(victim)).find(is_safe) {
            let why =
                format!("it waited for the resources of {}, which stays; it is placed again", other.name());
            return self.end_for_good(copy, why);
        }
        for victim in &mut victims {
            if self.present(victim).is_some_and(|other| other.yields_to(&spec)) {
                match self.stays(victim) {
                    true if victim.deferred => {}
                    true => self.preempt(copy_of(victim), copy),
                    false => self.cap_grace(copy_of(victim)),
                }
            }
            victim.deferred = self.stays(victim);
        }
        self.set_victims(copy, victims);
    }

    /// Returns the victims that are still present and still need to be preempted.
    fn remaining_victims(&self, task: &Task) -> Vec<Victim> {
        let present: Vec<Victim> =
            task.victims().iter().copied().filter(|v| self.present(v).is_some()).collect();
        if !present.iter().any(|victim| self.stays(victim)) {
            return present;
        }
        let spec = &task.record.spec;
        let ports = &task.record.ports;
        let mut free = self.allocations().free_capacity(&self.config.node.capacity);
        free.release(spec.band, &spec.request, &spec.request);
        let candidates = self.candidates(spec, &present);
        let all_allowed = present.iter().all(|v| candidates.iter().any(|c| copy_of(c) == copy_of(v)));
        let own = Some(task.record.copy_id());
        self.required_victims(spec, own, ports, &free, &candidates).filter(|_| all_allowed).unwrap_or(present)
    }

    fn set_victims(&mut self, copy: CopyId, victims: Vec<Victim>) {
        let reason = self.waiting_text(&victims);
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        if task.victims() != victims {
            self.dirty.insert(copy.key);
        }
        if let (Some(preemption), Some(reason)) = (task.record.preemption.as_mut(), reason) {
            preemption.victims = victims;
            return self.set_reason(copy, &reason);
        }
        // Save this before the start. Otherwise a restarted agent would wait for spared victims again.
        task.record.preemption = None;
        task.record.set_reason(None);
        task.unsaved = true;
        task.need.list_again();
        self.reconcile(copy);
    }

    /// Describes which victims a task is waiting for. Returns `None` if there are none.
    fn waiting_text(&self, victims: &[Victim]) -> Option<String> {
        let first = victims.iter().find(|victim| victim.deferred).or(victims.first())?;
        let name = self.present(first)?.name();
        let more = if victims.len() > 1 { format!(" and {} more", victims.len() - 1) } else { String::new() };
        let when = if first.deferred { ", once `max_unavailable` allows it" } else { "" };
        Some(format!("waits for room: {name}{more} must end first{when}"))
    }

    /// Handles a stop from the placer. The stop counts as a preemption if another task is waiting for the
    /// copy.
    pub(crate) fn stop_or_preempt(&mut self, copy: CopyId, reason: String) {
        let task = self.tasks.get(&copy).filter(|task| !task.is_leaving());
        match task.and_then(|task| self.preemptor_of(task)) {
            Some(by) => self.preempt(copy, by),
            None => self.end_for_good(copy, reason),
        }
    }

    fn preempt(&mut self, copy: CopyId, by: CopyId) {
        let (Some(victim), Some(by)) = (self.tasks.get(&copy), self.tasks.get(&by)) else { return };
        let Some(Preemption { shortage, alternatives, .. }) = by.record.preemption.as_deref() else { return };
        let high = by.record.spec.priority;
        let low = victim.record.spec.priority;
        let reason = format!("preempted by {} (priority {high} over {low})", by.name());
        let alternatives = alternatives.as_ref().map(|text| format!("; {text}")).unwrap_or_default();
        let text = format!("{reason}, which is short of {shortage}{alternatives}");
        let preempted_by = Some(by.record.spec.job.clone());
        let by = preempted_by.as_ref().map(JobKey::to_string);
        self.record(copy, api::EventRecord { by, ..of_cell("preempted", text) });
        self.begin_removal(copy, Stopping { reason, preempted_by, ..Stopping::default() });
        self.cap_grace(copy);
        // A successor on trial takes over.
        self.reconcile_task(copy.key);
    }

    /// Shortens the grace period of a copy that was stopping already.
    pub(crate) fn cap_grace(&mut self, copy: CopyId) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        task.awaited = true;
        let latest = Some(self.now.mono_ms + MAX_VICTIM_GRACE_MS);
        let termination = task.run.as_mut().and_then(|run| run.termination.as_mut());
        if let Some(termination) = termination.filter(|termination| termination.kill_at > latest) {
            termination.kill_at = latest;
            termination.notice = Notice::Short;
        }
    }

    /// Makes victims that are not yet stopping wait for the placer's stop. Called when the agent starts and
    /// in each new session, because the placer may meanwhile disrupt other tasks of the victims' jobs, or
    /// have placed the preemptor elsewhere.
    pub(crate) fn defer_victims(&mut self) {
        let waiting = self.tasks.values_mut().filter_map(|task| task.record.preemption.as_mut());
        waiting.flat_map(|preemption| &mut preemption.victims).for_each(|victim| victim.deferred = true);
    }
}
