//! Admission control: the node accepts or refuses each offer based on its own allocations (PROTOCOL one-copy,
//! agent-promise, idempotent-orders, record-first, held-until-gone, final-success).

use model::{
    ids::{Activation, Generation},
    task::{Cause, Exit, State, TaskSpec},
};
use placement::feasible::{TASKS, max_tasks_per_node};
use wire::{AgentReport, Offer, OfferRefusal};

use super::{
    NodeCore,
    failed_disk::DISK_FAILED_REASON,
    session::Answer,
    task::{Goal, Task, Writing},
};
use crate::{
    event::{Action, about_task, of_cell},
    node::refusal::offer_refusal,
    record::{CopyId, TaskRecord, Trial},
    shares,
};

impl NodeCore {
    pub(crate) fn on_offer(&mut self, offer: Offer) {
        let Offer {
            key,
            generation,
            version,
            spec,
            remark,
            moved,
            beside,
            profile,
            victims,
            alternatives,
            finished,
            earlier_restarts,
        } = offer;
        let copy = CopyId { key, generation };
        if self.answer_known_offer(copy) {
            return;
        }
        let Some(session) = self.session.as_mut() else { return };
        session.seen.insert(key, (generation, Answer::None));
        let session = session.id;
        self.update_task_list();
        // A successor does not preempt, because its report could not show which victims it is waiting for.
        let victims = if beside.is_some() { Vec::new() } else { victims };
        let room = self.admit(copy, beside, &spec).and_then(|()| match finished {
            true => Ok(Default::default()),
            false => self.find_room(&spec, &victims, alternatives),
        });
        let (ports, preemption) = match room {
            Ok(room) => room,
            Err(refused) => {
                let event = about_task(&spec.job, copy, of_cell("refused", offer_refusal(&refused)));
                self.out.push(Action::RecordEvent(event.into()));
                return self.refuse(copy, refused);
            }
        };
        debug_assert!(
            generation.placer() >= self.promise,
            "a node must not accept an offer from a superseded placer"
        );
        debug_assert!(!self.is_shutting_down(), "a node that is shutting down must not accept a task");
        let mut task = Task::new(TaskRecord {
            key,
            generation,
            version,
            address: None,
            ports,
            devices: Vec::new(),
            run: 0,
            restarts: 0,
            earlier_restarts,
            restart_at: spec.restart_at,
            failures: 0,
            exit: finished.then_some(Exit { code: Some(0), signal: None, cause: Cause::Exited }),
            outcome: finished.then_some(State::Succeeded),
            reason: finished.then(|| "it has already finished on another node".to_string()),
            symptom: None,
            remark: remark.clone(),
            since_ms: self.now.wall_ms,
            stopping: None,
            preemption,
            pending_update: None,
            memory_peaks: Default::default(),
            check_results: None,
            awaited_run: None,
            interrupted_run: None,
            idle_run: None,
            kept_files: None,
            disk_stop: None,
            main_run: None,
            watched: false,
            machine_lost: false,
            shutdown_ms: None,
            trial: beside.map(|_| Trial::On),
            failed_successor: None,
            newer: None,
            unknown: Default::default(),
            spec,
        });
        task.record.awaited_run = task.record.awaits_ports().then_some(0);
        self.inherit_failures(key, &mut task);
        task.accepting = Some(session);
        task.need.profile = profile;
        task.not_before = self.successor_backoff(&task.record).unwrap_or(task.not_before);
        self.vacancies.remove(&(task.record.spec.job.clone(), key.index));
        self.tasks.insert(copy, task);
        if !finished {
            self.choose_memory_limit(copy);
            // Without a free address, the task is accepted anyway, and its start waits for one.
            self.allocate_address(copy);
        }
        if let Some(session) = self.session.as_mut() {
            session.kept.insert(copy);
        }
        self.write(copy, Writing::Accept);
        if let Some(remark) = remark {
            self.record_event(copy, "volume_lost", remark);
        }
        if let Some(moved) = moved {
            let detail = vec![("from", moved.from.into()), ("to", self.config.node.name.clone().into())];
            self.record(copy, of_cell("moved", format!("moved {}", moved.text)).with_detail(detail));
        }
    }

    /// Responds to an offer for a copy that is already here, or for a generation that the session has already
    /// handled or superseded. Returns false if the offer is new.
    fn answer_known_offer(&mut self, copy: CopyId) -> bool {
        let CopyId { key, generation } = copy;
        let Some(session) = self.session.as_mut() else { return true };
        if let Some(task) = self.tasks.get_mut(&copy) {
            // If the record is still being written, respond after that write, even if the original offer came
            // in an earlier session.
            if matches!(task.writing, Some((_, Writing::Accept))) {
                task.accepting = Some(session.id);
                return true;
            }
            if task.goal != Goal::Remove {
                self.accept(copy);
                return true;
            }
        }
        let refused = match session.seen.get(&key) {
            Some((seen, _)) if *seen > generation => OfferRefusal::Stale { seen: *seen },
            // A repeated offer gets the same response. A generation that has ended is never accepted again.
            Some((seen, answer)) if *seen == generation => match answer {
                Answer::Refused(refused) => refused.clone(),
                Answer::None | Answer::Over => OfferRefusal::Stale { seen: generation },
            },
            None if generation <= session.pruned_up_to => OfferRefusal::Stale { seen: session.pruned_up_to },
            _ => return false,
        };
        self.refuse(copy, refused);
        true
    }

    /// Checks that the node can accept the offer, provided that it has room for the task.
    fn admit(&self, copy: CopyId, beside: Option<Generation>, spec: &TaskSpec) -> Result<(), OfferRefusal> {
        let CopyId { key, generation } = copy;
        if generation.placer() < self.promise {
            // The lower bound of the promised placer's generations.
            let Activation { cell, index } = self.promise;
            return Err(OfferRefusal::Stale { seen: Generation { cell, activation: index, seq: 0 } });
        }
        if self.is_shutting_down() {
            return Err(OfferRefusal::ShuttingDown);
        }
        if self.has_failed_disk() {
            return Err(OfferRefusal::Store { why: DISK_FAILED_REASON.to_owned() });
        }
        if let Some(older) = beside {
            self.admit_successor(copy, older, spec)?;
        } else if let Some(task) = self.copies(key).next_back() {
            let mine = task.record.generation;
            return Err(match &task.record {
                // A success is final for all generations (PROTOCOL final-success).
                TaskRecord { outcome: Some(State::Succeeded), exit, .. } => OfferRefusal::Succeeded {
                    exit: exit.clone().unwrap_or(Exit { code: Some(0), signal: None, cause: Cause::Exited }),
                },
                _ if mine >= generation => OfferRefusal::Stale { seen: mine },
                _ => OfferRefusal::Busy { generation: mine },
            });
        }
        if let Some(stray) = self.orphans.iter().find(|stray| stray.key == key) {
            return Err(OfferRefusal::Busy { generation: stray.generation });
        }
        // A task of an older job with the same name must end first (PROTOCOL one-copy).
        let namesake = self.tasks.values().find(|t| {
            let other = t.record.key.uid != key.uid && t.record.key.index == key.index;
            other && t.record.spec.job == spec.job && t.holds_resources()
        });
        if let Some(task) = namesake {
            return Err(OfferRefusal::Busy { generation: task.record.generation });
        }
        let tasks = self.tasks.values().filter(|task| task.holds_resources());
        if tasks.count() >= max_tasks_per_node(spec.band) {
            return Err(OfferRefusal::Short { resource: TASKS.into(), wanted: 1, free: 0 });
        }
        // A successor only replaces a task, so a tenant at the limit can still update their jobs.
        let is_limited = spec.ceilings.is_some() && beside.is_none();
        if is_limited && self.count_tasks_of(&spec.job.owner) >= shares::MAX_TASKS {
            return Err(OfferRefusal::Short { resource: TASKS.into(), wanted: 1, free: 0 });
        }
        self.admit_to_alloc(key, spec)
    }

    /// The number of an owner's tasks and allocs that hold resources on this node.
    pub fn count_tasks_of(&self, owner: &str) -> usize {
        self.tasks
            .values()
            .filter(|task| task.holds_resources() && task.record.spec.job.owner == owner)
            .count()
    }

    pub(crate) fn accept(&mut self, copy: CopyId) {
        let CopyId { key, generation } = copy;
        self.dirty.insert(key);
        let delta = self.delta();
        self.send(AgentReport::Accepted { key, generation, delta });
    }

    pub(crate) fn refuse(&mut self, copy: CopyId, refused: OfferRefusal) {
        let CopyId { key, generation } = copy;
        if let Some(session) = self.session.as_mut() {
            let seen = session.seen.entry(key).or_insert((generation, Answer::None));
            if seen.0 == generation && seen.1 == Answer::None {
                seen.1 = Answer::Refused(refused.clone());
            }
        }
        let delta = self.delta();
        self.send(AgentReport::Refused { key, generation, refused, delta });
    }
}
