//! Restores the node when the agent starts, by matching the stored records with the containers that actually
//! exist (PROTOCOL record-first, orphan-scan, keep-before-start). Running containers are left untouched.

use std::collections::{BTreeMap, BTreeSet};

use model::{task::Cause, time::Now};

use super::{
    NodeConfig, NodeCore,
    task::{Goal, Run, Stage, Task},
};
use crate::{
    event::{Action, FoundRun, RunId, RunOutcome},
    record::{CopyId, TaskRecord, Trial},
};

impl NodeCore {
    /// Resumes the tasks of the previous agent. `found` lists every run that has a bundle or a cgroup. A
    /// record that could not be read is absent from `records`, so its run is removed as an orphan.
    pub fn restore(
        config: NodeConfig,
        records: Vec<TaskRecord>,
        found: BTreeMap<RunId, FoundRun>,
        now: Now,
    ) -> (NodeCore, Vec<Action>) {
        let mut core = NodeCore::new(config);
        core.now = now;
        core.placer_heard_ms = now.mono_ms;
        core.recall_failures();
        for mut record in records {
            let newer = record.newer.take();
            // A successor whose older copy is gone has nothing to take over from, so its trial is over.
            record.trial = record.trial.map(|_| Trial::Passed);
            let copies = [record].into_iter().chain(newer.map(|newer| *newer));
            core.tasks.extend(copies.map(|record| (record.copy_id(), Task::new(record))));
        }
        if core.config.after_boot {
            // The overlay is volatile, so its files may not have reached the disk.
            core.tasks.values_mut().for_each(|task| task.record.kept_files = None);
        }
        let used: BTreeSet<u16> = core.tasks.values().flat_map(|t| t.record.host_ports()).collect();
        core.ports.resume(&used);
        let (ours, strays): (BTreeMap<_, _>, BTreeMap<_, _>) = found.into_iter().partition(|(id, found)| {
            let task = core.tasks.get(&id.copy());
            *found != FoundRun::NeverStarted && task.is_some_and(|t| t.record.run == id.run)
        });
        for id in strays.into_keys() {
            core.remove_orphan(id);
        }
        for (id, found) in ours {
            core.adopt_run(id.copy(), found);
        }
        // This needs the runs, because a task that has ended keeps its address until its container is removed.
        core.restore_addresses();
        core.restore_trials();
        core.restore_gang_members();
        core.finish_interrupted_shutdown();
        core.defer_victims();
        core.end_tasks_of_lost_devices();
        core.reconcile_all();
        let actions = core.finish();
        (core, actions)
    }

    /// Kills and removes a run without a record (PROTOCOL orphan-scan). Also removes what remains of a run
    /// whose end is already recorded, or that never started.
    fn remove_orphan(&mut self, id: RunId) {
        self.orphans.insert(id);
        let outcome = self.tasks.get(&id.copy()).map_or(RunOutcome::Failed, Task::last_outcome);
        let keeps_files = self.tasks.get(&id.copy()).is_some_and(Task::keeps_files);
        self.out.push(Action::Remove { run: id, outcome, keeps_files });
        if self.copies(id.key).next().is_none() {
            let text = format!("removing container {id}: it has no record");
            self.record_node_event("unknown_container", text);
        }
    }

    fn adopt_run(&mut self, copy: CopyId, found: FoundRun) {
        let now = self.now;
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        let ended = Stage::Ended { removing: false };
        let over = task.record.outcome.is_some();
        let alive = matches!(found, FoundRun::Running { .. } | FoundRun::Initializing { .. });
        // This flag is saved together with the next run's number.
        task.record.machine_lost |= self.config.after_boot && !alive && task.is_untried();
        let stage = match found {
            _ if over => ended,
            FoundRun::Running { pid, ran_ms, .. } => Stage::Running { pid, since: now.mono_ms, ran_ms },
            FoundRun::Initializing { pid } => Stage::Running { pid, since: now.mono_ms, ran_ms: 0 },
            FoundRun::Starting | FoundRun::NeverStarted | FoundRun::Ended(_) => Stage::Starting,
        };
        let initializing = matches!(found, FoundRun::Initializing { .. });
        let has_opened = task.record.awaited_run.is_none_or(|awaited| awaited > task.record.run);
        let listening = has_opened && matches!(found, FoundRun::Running { .. });
        let hooks_succeeded = matches!(found, FoundRun::Running { hooks_succeeded: true, .. });
        task.run = Some(Run { initializing, listening, hooks_succeeded, ..Run::new(task.record.run, stage) });
        task.resume_sleep(now.mono_ms);
        task.state = task.state_now();
        match found {
            _ if over => {}
            FoundRun::Running { pid, started_at_ms, .. } => {
                task.record.since_ms = started_at_ms;
                let goes_on = task.goal == Goal::Run;
                let is_falling_asleep = task.is_falling_asleep();
                let was_interrupted =
                    task.record.interrupted_run == Some(task.record.run) && task.record.shutdown_ms.is_none();
                self.record_event(copy, "readopted", format!("still running with pid {pid}"));
                if was_interrupted && !is_falling_asleep {
                    self.end_and_restart(copy, Cause::Stopped, "continuing an interrupted restart");
                } else if goes_on {
                    self.resume_checks(copy);
                    self.await_ports(copy);
                }
            }
            FoundRun::Initializing { .. } => {
                let text = task.init_processes();
                let goes_on = task.goal == Goal::Run;
                if goes_on {
                    self.set_reason(copy, &text);
                }
                self.record_event(copy, "readopted", format!("still being started: {text}"));
            }
            FoundRun::Starting | FoundRun::NeverStarted => {
                self.record_event(copy, "readopted", "still being started".to_string())
            }
            FoundRun::Ended(ended) => self.on_exited(copy, ended),
        }
    }
}
