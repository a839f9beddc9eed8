//! Turns each change that a user makes to the jobs of a stack into a release.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{
    error::Refusal,
    ids::JobKey,
    job::{document::StoredJob, domain::Route},
    util::{shared_map::SharedMap, text::hex},
};
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::{
    Definition, Edit, Failure, NewRelease, NewSecret, Release, ReleaseKind, ReleaseState, ReleasedJob,
    Source, Stack, StackKey, dependencies, edits, has_same_image, variables_secret,
};
use crate::{
    Answer, Command, Expect, JobRecord, Ledger, Origin, StoredDocument, Submissions, UpdateCause,
    UpdateState, answer::CHANGED, context::Context,
};

/// The jobs of the ledger.
pub(super) type Jobs = SharedMap<JobKey, Arc<JobRecord>>;

/// A command that may have changed the jobs of a stack.
#[derive(Clone, Copy)]
struct Change<'a> {
    /// The jobs as they were before the command.
    before: &'a Jobs,
    /// The command, if it is a submission.
    submitted: Option<&'a Submissions>,
    /// The secrets to which it has given new values.
    secrets: &'a BTreeSet<String>,
}

impl Submissions {
    /// Returns the commands whose effects the release has besides the submission. The user must be allowed to make each.
    pub(crate) fn implied_commands(&self) -> Vec<Command> {
        let (Some(release), Some(first)) = (&self.release, self.jobs.first()) else { return Vec::new() };
        let set = |new: &NewSecret| Command::SetSecret {
            secret: first.job.sibling(&new.name),
            sealed: new.sealed.clone(),
            bytes: new.bytes,
            by_run: true,
        };
        let prune = |name: &String| Command::Prune { job: first.job.sibling(name) };
        release.secrets.iter().map(set).chain(release.removed.union(&release.replaced).map(prune)).collect()
    }

    /// Whether the command only starts stopped jobs from their stored definitions.
    fn is_start(&self) -> bool {
        self.jobs.iter().all(|job| matches!(job.expect, Expect::Stopped { .. }))
    }
}

impl Ledger {
    /// Submits jobs, and begins a release in each stack that this changes.
    pub(crate) fn submit_and_release(
        &mut self,
        at: &Context<'_>,
        new: &Submissions,
    ) -> Result<Answer, Refusal> {
        if new.release.is_none() && !new.keeps_stopped && !self.concerns_stack(new) {
            return self.submit_all(at, new);
        }
        let before = self.clone();
        let prepared = self.admit_to_copies(new).and_then(|()| self.prepare_release(at, new));
        let result = prepared.and_then(|secrets| {
            let answer = self.submit_all(at, new)?;
            self.skip_done_steps(new);
            if new.keeps_stopped {
                self.keep_stopped(at, new, &before);
            }
            for submission in &new.jobs {
                self.inherit_node(at, &submission.job);
            }
            let change = Change { before: &before.jobs, submitted: Some(new), secrets: &secrets };
            let has_begun = self.begin_releases(at, change)?;
            Ok(if has_begun && !new.alone { CHANGED } else { answer })
        });
        result.inspect_err(|_| *self = before)
    }

    /// Brings the stacks up to date after any other command that has succeeded. `before` has the jobs as they were.
    pub(crate) fn follow_jobs_with_stacks(&mut self, at: &Context<'_>, command: &Command, before: &Jobs) {
        match command {
            Command::ControlUpdate { job, .. } if self.fail_aborted_release(at, job, before) => {}
            Command::ControlUpdate { .. }
            | Command::Scale { .. }
            | Command::Unpin { .. }
            | Command::Prune { .. }
            | Command::Delete { .. } => {
                // Only a submission can be rejected.
                let _ =
                    self.begin_releases(at, Change { before, submitted: None, secrets: &BTreeSet::new() });
            }
            _ => {}
        }
        if matches!(command, Command::Delete { .. } | Command::Volumes(_)) {
            self.forget_removed_stacks();
        }
    }

    /// Brings the stacks up to date after a removal has deleted jobs.
    pub(crate) fn follow_deleted_jobs(&mut self, at: &Context<'_>, before: &Jobs) {
        // Only a submission can be rejected.
        let _ = self.begin_releases(at, Change { before, submitted: None, secrets: &BTreeSet::new() });
        self.forget_removed_stacks();
    }

    /// Ends a running release without a rollback, because its stack is being stopped. It is still done if its tasks become ready
    /// after a start.
    pub(crate) fn interrupt_release(&mut self, at: &Context<'_>, key: &StackKey, why: String) {
        self.complete_rollback_at_once(at, key, None, &BTreeSet::new());
        let running = self.stacks.get(key).and_then(|stack| stack.latest());
        let changed =
            running.filter(|it| it.state == ReleaseState::Running).and_then(|it| it.changed.first());
        if let Some(name) = changed.cloned() {
            let cause = UpdateCause::NotReady { name: name.clone(), why };
            self.fail_release(at, &key.sibling(&name), Failure { job: name, index: None, cause }, false);
        }
    }

    /// Fails a release as a whole if a user has aborted one of its updates. Returns whether it has.
    fn fail_aborted_release(&mut self, at: &Context<'_>, job: &JobKey, before: &Jobs) -> bool {
        let was_open = before.get(job).is_some_and(|old| old.open_update().is_some());
        let update = self.jobs.get(job).and_then(|record| record.update.clone()).filter(|_| was_open);
        let Some(cause @ UpdateCause::Aborted { .. }) = update.and_then(|update| update.reason) else {
            return false;
        };
        self.fail_release(at, job, Failure { job: job.name.clone(), index: None, cause }, true)
    }

    /// Gives a first release to each stack that has jobs but no history, as after an upgrade from covey 2.0.0.
    pub(crate) fn adopt_stacks(&mut self, now_ms: u64) {
        let of_jobs = self.jobs.iter().filter_map(|(job, record)| Some(job.sibling(record.released_with()?)));
        for key in of_jobs.collect::<BTreeSet<StackKey>>() {
            let mut stack = self.stacks.get(&key).map(|stack| Stack::clone(stack)).unwrap_or_default();
            if stack.has_history() {
                continue;
            }
            let release = self.adopted_release(&key, &mut stack, now_ms);
            // A restore brings the jobs of a stack in several entries.
            stack.releases.clear();
            stack.push(release);
            self.stacks.insert(key, Arc::new(stack));
        }
    }

    /// Returns a first release that records the jobs of a stack as they are. It waits only for their open updates.
    pub(super) fn adopted_release(&self, key: &StackKey, stack: &mut Stack, now_ms: u64) -> Release {
        let updating = self.members(key).filter(|(_, record)| record.open_update().is_some());
        let mut release = Release {
            number: 1,
            kind: ReleaseKind::Adopted,
            at_ms: now_ms,
            jobs: self.store_definitions(key, stack),
            changed: updating.map(|(job, _)| job.name.clone()).collect(),
            ..Release::default()
        };
        if release.changed.is_empty() {
            release.end(ReleaseState::Done, now_ms);
        }
        release
    }

    fn concerns_stack(&self, new: &Submissions) -> bool {
        let is_member = |(job, document): (&JobKey, &Value)| {
            StoredJob::new(document).has_stack()
                || self.stack_of(job).is_some()
                || self.copy_with_job(job).is_some()
        };
        self.has_releases() && new.documents().into_iter().any(is_member)
    }

    /// Does what must happen before the jobs of a release are submitted. Returns the secrets that have new values.
    fn prepare_release(&mut self, at: &Context<'_>, new: &Submissions) -> Result<BTreeSet<String>, Refusal> {
        let Some(release) = &new.release else { return Ok(BTreeSet::new()) };
        let key = self.check_new_release(new, release)?;
        let is_replaced = |record: &JobRecord| {
            new.jobs.iter().any(|successor| shares_address(&record.document, &successor.document))
        };
        for name in release.removed.union(&release.replaced) {
            let job = key.sibling(name);
            if release.replaced.contains(name) || self.jobs.get(&job).is_some_and(|it| is_replaced(it)) {
                self.prune_job(at, &job)?;
            }
        }
        let mut changed = BTreeSet::new();
        for NewSecret { name, sealed, bytes } in &release.secrets {
            let secret = key.sibling(name);
            if self.set_secret(at, &secret, sealed, *bytes, true)? == CHANGED
                && secret != variables_secret(&key)
            {
                changed.insert(name.clone());
            }
        }
        Ok(changed)
    }

    /// Checks that a release concerns only its own stack, and that the user has seen the latest release.
    fn check_new_release(&self, new: &Submissions, release: &NewRelease) -> Result<StackKey, Refusal> {
        let first = new.jobs.first().ok_or_else(|| Refusal::invalid("a release needs at least one job"))?;
        let key = first.job.sibling(&release.stack);
        let submitted = new.jobs.iter().map(|job| (&job.job.name, StoredJob::new(&job.document).stack()));
        let stopped = release.removed.union(&release.replaced).map(|name| {
            let is_submitted = new.jobs.iter().any(|job| job.job.name == *name);
            let record = self.jobs.get(&key.sibling(name)).filter(|_| !is_submitted);
            (name, record.and_then(|record| record.stored().stack()))
        });
        if let Some((name, _)) = submitted.chain(stopped).find(|(_, stack)| *stack != Some(key.name.as_str()))
        {
            return Err(Refusal::invalid(format_args!(
                "the job {name} cannot be part of a release of {key}"
            )));
        }
        match self.stacks.get(&key).and_then(|stack| stack.latest()) {
            Some(latest) if release.read.is_some_and(|read| read != latest.number) => {
                let by = latest.by.as_ref().map_or("covey", |by| by.name());
                let message = format!("{by} has made release {} of {key} in the meantime", latest.number);
                Err(Refusal::conflict(message, "repeat the command"))
            }
            None if self.has_operations() && release.read.is_some_and(|read| read > 0) => {
                let message = format!("{key} was removed in the meantime");
                Err(Refusal::conflict(message, "to create it again, repeat the command"))
            }
            _ => Ok(key),
        }
    }

    /// Returns whether any release has begun.
    fn begin_releases(&mut self, at: &Context<'_>, change: Change<'_>) -> Result<bool, Refusal> {
        let mut stacks = BTreeSet::new();
        for (job, old, new) in self.jobs.changes_since(change.before) {
            let names = old.into_iter().chain(new).filter_map(|record| record.released_with());
            stacks.extend(names.map(|name| job.sibling(name)));
        }
        let submitted = change.submitted.into_iter().flat_map(|new| &new.jobs);
        stacks.extend(submitted.filter_map(|new| self.stack_of(&new.job)));
        let mut has_begun = false;
        for key in stacks {
            if self.needs_release(&key, change) {
                self.begin_release(at, &key, change)?;
                has_begun = true;
            } else {
                self.resume_release(&key, change.before);
            }
        }
        Ok(has_begun)
    }

    /// An unchanged submission makes no release, unless it retries a failed one or confirms a rollback.
    fn needs_release(&self, key: &StackKey, change: Change<'_>) -> bool {
        let Some(stack) = self.stacks.get(key) else { return true };
        let Some(latest) = stack.latest() else { return true };
        if self.redefined_jobs(key, change.before).next().is_some() || !change.secrets.is_empty() {
            return true;
        }
        let Some(submitted) = change.submitted.filter(|new| !new.is_start()) else { return false };
        let has_other_inputs = |new: &NewRelease| {
            new.source.as_ref() != stack.source(latest)
                || new.variables != latest.variables
                || new.edits != latest.edits
                || !new.removed.is_subset(&latest.removed)
        };
        let cancels_removal = submitted.jobs.iter().any(|new| latest.removed.contains(&new.job.name));
        let repeats_step =
            submitted.jobs.iter().any(|new| change.before.get(&new.job).is_some_and(|it| it.is_undone));
        latest.failure.is_some()
            || repeats_step
            || cancels_removal
            || submitted.release.as_deref().is_some_and(has_other_inputs)
    }

    /// Returns the jobs that have joined the stack, have left it, or have another definition or pinned count.
    fn redefined_jobs<'a>(&'a self, key: &'a StackKey, before: &'a Jobs) -> impl Iterator<Item = &'a JobKey> {
        let pinned = |record: &JobRecord| record.current_count.filter(|it| it.pinned).map(|it| it.count);
        self.jobs.changes_since(before).into_iter().filter_map(move |(job, old, new)| {
            let is_member = |record: &&Arc<JobRecord>| {
                job.owner == key.owner && record.released_with() == Some(key.name.as_str())
            };
            let is_same = match (old.filter(is_member), new.filter(is_member)) {
                (Some(old), Some(new)) => {
                    old.definition_hash() == new.definition_hash() && pinned(old) == pinned(new)
                }
                (old, new) => old.is_none() && new.is_none(),
            };
            (!is_same).then_some(job)
        })
    }

    fn begin_release(&mut self, at: &Context<'_>, key: &StackKey, change: Change<'_>) -> Result<(), Refusal> {
        let mut changed = self.jobs_with_new_tasks(key, change.before);
        let own_changes: BTreeSet<JobKey> = self.redefined_jobs(key, change.before).cloned().collect();
        changed.extend(self.complete_rollback_at_once(at, key, change.submitted, &own_changes));
        changed.extend(self.unfinished_steps(key, &changed));

        let mut stack = self.stacks.get(key).map(|stack| Stack::clone(stack)).unwrap_or_default();
        let jobs = self.store_definitions(key, &mut stack);
        let mut release = Release {
            number: stack.next_number(),
            deferred: self.deferred_jobs(key, &own_changes),
            by: at.by.cloned(),
            at_ms: at.ms,
            secrets: change.secrets.clone(),
            jobs,
            ..self.describe_inputs(key, &mut stack, change)
        };
        if let Some(submitted) = change.submitted.filter(|new| !new.again && change.secrets.is_empty())
            && !submitted.is_start()
            && !own_changes.is_empty()
        {
            check_not_rolled_back(key, &stack, &release)?;
        }
        if change.submitted.is_none_or(|new| new.release.is_none()) {
            self.add_edits(&mut release, &own_changes, change.before);
        }
        if let Some(unfinished) = stack.latest_mut().filter(|latest| latest.awaits_tasks()) {
            changed.extend(unfinished.changed.iter().cloned());
            if release.kind == ReleaseKind::Edit {
                release.removed.clone_from(&unfinished.removed);
            }
            if unfinished.state == ReleaseState::Running {
                unfinished.end(ReleaseState::Superseded, at.ms);
            }
        }
        release.removed.retain(|name| release.jobs.contains_key(name));
        changed.retain(|name| release.jobs.contains_key(name) && !release.removed.contains(name));
        release.changed = changed.clone();
        let earlier = stack.current().into_iter().flat_map(|current| current.jobs.keys());
        release.left = earlier.filter(|name| !release.jobs.contains_key(*name)).cloned().collect();
        let kind = release.kind;
        self.check_preview_release(at, key, kind)?;
        stack.deployer = self.next_deployer(at, key, &stack, &release);
        stack.push(release);
        self.stacks.insert(key.clone(), Arc::new(stack));

        for name in &changed {
            self.prepare_update(at, &key.sibling(name), &changed, kind);
        }
        if changed.is_empty() {
            self.finish_release(at, key);
        }
        Ok(())
    }

    /// Returns a release with its source, its variables and the rest of what it is made from. A change of single jobs keeps
    /// those of the current release.
    fn describe_inputs(&self, key: &StackKey, stack: &mut Stack, change: Change<'_>) -> Release {
        let Some(new) = change.submitted.and_then(|new| new.release.as_deref()) else {
            let Some(current) = stack.current() else { return Release::default() };
            let is_deploy = change.submitted.is_some() && current.source.is_none();
            return Release {
                kind: if is_deploy { ReleaseKind::Deploy } else { ReleaseKind::Edit },
                commit: current.commit.clone(),
                source: current.source.clone(),
                variables: current.variables,
                edits: self.edits_since(key, stack, current),
                ..Release::default()
            };
        };
        let mut store = |source: &Source| {
            let hash = hex(&Sha256::digest(source.json.as_bytes()));
            stack.sources.insert(hash.clone(), source.clone());
            hash
        };
        Release {
            kind: new.kind,
            message: new.message.clone(),
            commit: new.commit.clone(),
            source: new.source.as_ref().map(&mut store),
            variables: new.variables,
            edits: new.edits.clone(),
            removed: new.removed.clone(),
            ..Release::default()
        }
    }

    /// Records how a change of single jobs has taken them away from their Compose file.
    fn add_edits(&self, release: &mut Release, jobs: &BTreeSet<JobKey>, before: &Jobs) {
        for job in jobs {
            let (Some(old), Some(new)) = (before.get(job), self.jobs.get(job)) else { continue };
            if old.origin().is_some_and(Origin::is_compose) {
                let by = release.by.as_ref().map(|by| by.name().to_owned());
                let made = Edit { job: job.name.clone(), by, release: release.number, ..Edit::default() };
                edits::add(&mut release.edits, &made, old, new);
                release.kind = ReleaseKind::Edit;
            }
        }
        release.edits.retain(|edit| release.jobs.contains_key(&edit.job));
    }

    /// Adds the present definitions of the stack's jobs to `stack`, and returns the references to them.
    fn store_definitions(&self, key: &StackKey, stack: &mut Stack) -> BTreeMap<String, ReleasedJob> {
        let mut jobs = BTreeMap::new();
        for (job, record) in self.members(key) {
            let hash = record.definition_hash();
            if record.summary.is_none() {
                stack.definitions.entry(hash.clone()).or_insert_with(|| Definition {
                    document: StoredDocument::new(&record.document),
                    images: record.images.clone(),
                });
            }
            jobs.insert(job.name.clone(), ReleasedJob { version: record.version, definition: hash });
        }
        jobs
    }

    /// Returns the services and steps that must start or restart tasks. Nothing waits for other batch jobs, which may run for days.
    pub(super) fn jobs_with_new_tasks(&self, key: &StackKey, before: &Jobs) -> BTreeSet<String> {
        let steps: BTreeSet<&str> =
            self.members(key).flat_map(|(_, record)| record.stored().after()).collect();
        let has_new_tasks = |(job, new): &(&JobKey, &Arc<JobRecord>)| {
            let is_awaited = !new.is_batch() || new.runs_once() && steps.contains(job.name.as_str());
            let is_unchanged = before.get(*job).is_some_and(|old| {
                (old.uid, old.version) == (new.uid, new.version)
                    && old.count() >= new.count()
                    && new.restarts.iter().all(|(index, at)| old.restart_at(*index) == *at)
            });
            is_awaited && !is_unchanged && !new.is_ended()
        };
        self.members(key).filter(has_new_tasks).map(|(job, _)| job.name.clone()).collect()
    }

    /// Returns the steps for which these jobs wait. A step may still run from a release that was rolled back, and its failure
    /// must fail the release that waits for it.
    fn unfinished_steps(&self, key: &StackKey, jobs: &BTreeSet<String>) -> Vec<String> {
        let records = jobs.iter().filter_map(|name| self.jobs.get(&key.sibling(name)));
        let awaited: BTreeSet<&str> = records.flat_map(|record| record.stored().after()).collect();
        let steps = self.members(key).filter(|(_, record)| record.runs_once() && !record.is_ended());
        steps.map(|(job, _)| job.name.clone()).filter(|name| awaited.contains(name.as_str())).collect()
    }

    /// Lets an update that this entry has begun start from the image that was last ready. Tasks that restart before their turn
    /// get the update's old version, which must be able to read their data (PROTOCOL no-downgrade).
    fn keep_data_version(&mut self, at: &Context<'_>, job: &JobKey) {
        let Some(old) = self.jobs.get(job).and_then(|record| record.rollback_target()) else { return };
        let Some(kept) = self.version_to_keep(job, old.version, &old.document, &old.images) else { return };
        let update = self.job_mut(job).and_then(|record| record.update.as_mut());
        if let Some(update) = update.filter(|update| update.id == at.index) {
            update.given_up.insert(update.from);
            update.given_up.remove(&kept);
            update.from = kept;
        }
    }

    /// Decides whether a job that this entry has changed waits for others (PROTOCOL release-order), and marks an update
    /// that may convert data.
    fn prepare_update(
        &mut self,
        at: &Context<'_>,
        job: &JobKey,
        changed: &BTreeSet<String>,
        kind: ReleaseKind,
    ) {
        self.keep_data_version(at, job);
        let Some(record) = self.jobs.get(job) else { return };
        let other = |name: &str| self.jobs.get(&job.sibling(name));
        let is_updated = |name: &String| {
            changed.contains(name) && other(name).is_some_and(|other| other.open_update().is_some())
        };
        // A step that has failed in an earlier release says nothing about this one.
        let is_earlier_step = |name: &str| {
            !changed.contains(name) && other(name).is_some_and(|it| it.runs_once() && it.is_ended())
        };
        let is_rollback = matches!(kind, ReleaseKind::Rollback { .. });
        let waits = !is_rollback
            && (dependencies(record).iter().any(is_updated) || !record.stored().after().all(is_earlier_step));
        let may_convert_data = record.rollback_target().is_some_and(|old| match (old.job(), record.job()) {
            (Some(old_job), Ok(new_job)) => {
                !has_same_image(&old_job, &old.images, &new_job, &record.images)
                    && self.is_data_service(job, &new_job)
            }
            _ => false,
        });

        let Some(record) = self.job_mut(job) else { return };
        if record.uid.index == at.index && record.schedule.is_none() {
            record.queued = waits;
        }
        if let Some(update) = record.update.as_mut().filter(|it| it.id == at.index && it.state.is_open()) {
            update.state = if waits { UpdateState::Queued } else { UpdateState::Moving };
            update.may_convert_data = may_convert_data;
        }
    }
}

/// Rejects a release that is the same as one that has been rolled back since the last success.
fn check_not_rolled_back(key: &StackKey, stack: &Stack, new: &Release) -> Result<(), Refusal> {
    let definitions = |release: &Release| -> Vec<String> {
        release.jobs.values().map(|job| job.definition.clone()).collect()
    };
    let recent = stack.present().iter().rev().take_while(|release| release.state != ReleaseState::Done);
    let mut same =
        recent.filter(|old| old.state == ReleaseState::RolledBack && definitions(old) == definitions(new));
    let Some(Release { number, failure: Some(failure), .. }) = same.next() else { return Ok(()) };
    let why = failure.cause.text();
    let message = format!("this is release {number} of {key}, which was rolled back: {why}");
    Err(Refusal::conflict(message, "repeat the command with --again to try it again"))
}

/// Whether two documents have a published port or a domain in common, so that their jobs cannot run at the same time.
pub fn shares_address(one: &Value, other: &Value) -> bool {
    let ports = |document: &Value| -> BTreeSet<(u16, bool)> {
        let published = StoredJob::new(document).published();
        published.iter().filter(|port| !port.wants_free_port()).map(|port| port.key()).collect()
    };
    let domains =
        |document: &Value| -> BTreeSet<String> { Route::all_in(document).map(|route| route.name).collect() };
    !ports(one).is_disjoint(&ports(other)) || !domains(one).is_disjoint(&domains(other))
}
