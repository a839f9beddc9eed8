//! The life of a copy of a stack (docs/copies.md).
//!
//! A copy claims a job's name only while no job and no volume has it, and nothing outside the copy can use a claimed name.
//! Deleting everything under these names therefore deletes only what the copy has created.

use std::{collections::BTreeSet, sync::Arc};

use model::{
    error::Refusal,
    ids::{JobKey, base_name},
    job::{
        builder,
        confine::{Confinement, LeftOut, confine, preview::confine_preview},
        document::StoredJob,
        name::is_label,
    },
    task::Exit,
    volume::VolumeKey,
};
use serde_json::Value;

use super::{COPY_LEASE_MS, CopyState, CopyStep, NewCopy, Stack, StackCopy, StackKey, variables_secret};
use crate::{
    Answer, Completion, JobRecord, Ledger, SecretKey, SecretRecord, Submissions,
    answer::{CHANGED, UNCHANGED},
    context::Context,
    stack_copy::name_in_copy,
};

/// Returns the rest of a secret's name, if the secret belongs to the stack.
fn secret_of<'a>(stack: &str, secret: &'a str) -> Option<&'a str> {
    secret.strip_prefix(stack)?.strip_prefix('.')
}

impl StackCopy {
    /// Whether the lease of a temporary copy has run out.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        matches!(self.state, CopyState::Temporary { until_ms } if until_ms <= now_ms)
    }

    fn has_job(&self, job: &JobKey) -> bool {
        self.jobs.contains(base_name(&job.name))
    }
}

impl Ledger {
    /// Returns the record of a stack that is a copy.
    pub fn stack_copy(&self, stack: &StackKey) -> Option<&StackCopy> {
        self.stacks.get(stack)?.copy.as_ref()
    }

    /// Returns the copy that has claimed the name of a job.
    pub(crate) fn copy_with_job(&self, job: &JobKey) -> Option<StackKey> {
        let mut stacks = self.stacks_of(&job.owner);
        let found = stacks.find(|(_, stack)| stack.copy.as_ref().is_some_and(|copy| copy.has_job(job)));
        found.map(|(key, _)| key.clone())
    }

    /// Returns the volumes of a stack that a copy of it needs.
    pub fn volumes_to_copy(&self, original: &StackKey) -> Vec<VolumeKey> {
        let is_needed = |key: &&VolumeKey| self.stack_of(&key.job).as_ref() == Some(original);
        self.volumes.of_owner(&original.owner).map(|(key, _)| key).filter(is_needed).cloned().collect()
    }

    /// Returns the volumes that a copy has created, including those that may not be recorded yet.
    pub fn volumes_of_copy(&self, stack: &StackKey) -> BTreeSet<VolumeKey> {
        let Some(copy) = self.stack_copy(stack) else { return BTreeSet::new() };
        let mut keys = copy.filled.clone();
        for (key, record) in self.volumes.of_owner(&stack.owner) {
            let was_set_aside = record.set_aside_from.as_ref().is_some_and(|from| copy.has_job(&from.job));
            if copy.has_job(&key.job) || was_set_aside {
                keys.insert(key.clone());
            }
        }
        keys
    }

    /// Checks that a copy of `original` can be made under the name `stack`, and returns the names of its jobs.
    ///
    /// # Errors
    /// Fails if there is no original, or if anything exists under the names that the copy would use.
    pub fn check_new_copy(&self, stack: &StackKey, original: &StackKey) -> Result<BTreeSet<String>, Refusal> {
        if self.members(original).next().is_none() {
            let message = format!("there is no stack {original}");
            return Err(Refusal::not_found(message, "`covey stack ls` lists the stacks"));
        }
        let taken = |what: String| {
            let message = format!("cannot make {stack} a copy of {original}: {what} exists already");
            Refusal::conflict(message, "choose another name for the copy, or remove that first")
        };
        // The copy's images may have been built already.
        let build = stack.sibling(&builder::name(&stack.name));
        let is_own = |record: &JobRecord| {
            record.stored().stack() == Some(stack.name.as_str()) && !record.stored().is_builder()
        };
        if self.stacks.get(stack).is_some_and(|known| !known.is_cleared)
            || self.jobs_of(&stack.owner).any(|(_, record)| is_own(record))
            || self.followed.contains_key(stack)
        {
            return Err(taken(format!("the stack {stack}")));
        }
        if let Some(secret) = self.secrets_of_stack(stack).first() {
            return Err(taken(format!("the secret {secret}")));
        }
        let mut volumes = self.volumes.of_owner(&stack.owner).filter(|(key, _)| key.job != build);
        if let Some((key, _)) = volumes.find(|(_, record)| record.stack.as_ref() == Some(&stack.name)) {
            return Err(taken(format!("a volume of {key}")));
        }
        let rename = |job: &JobKey| name_in_copy(&job.name, &original.name, &stack.name);
        let names: BTreeSet<String> = self.members(original).map(|(job, _)| rename(job)).collect();
        for name in &names {
            if !is_label(name) || !is_label(&stack.name) {
                let message = format!("the copy cannot have a job named `{}`", name.escape_debug());
                return Err(Refusal::invalid(message).with_hint("choose a short name of letters and digits"));
            }
            self.check_unused(&stack.sibling(name))?;
        }
        Ok(names)
    }

    /// Checks that a copy can claim the name of a job.
    fn check_unused(&self, job: &JobKey) -> Result<(), Refusal> {
        let mut volumes = self.volumes.of_owner(&job.owner);
        let has_volumes = self.volumes.indexes(job).next().is_some()
            || volumes.any(|(_, record)| record.set_aside_from.as_ref().is_some_and(|from| from.job == *job));
        if has_volumes || self.jobs.contains_key(job) || self.copy_with_job(job).is_some() {
            let message =
                format!("a job or a volume of the name {job} exists already, so no copy can use it");
            return Err(Refusal::conflict(message, "choose another name for the copy, or remove that first"));
        }
        Ok(())
    }

    /// Returns the secrets that are named after a stack, including the one with its variables.
    pub fn secrets_of_stack(&self, stack: &StackKey) -> Vec<SecretKey> {
        let keys = self.secrets.of(&stack.owner).map(|(key, _)| key);
        keys.filter(|key| secret_of(&stack.name, &key.name).is_some()).collect()
    }

    /// Confines a document if its stack is a copy. `submitted` has the names of the jobs that are submitted with it.
    pub fn confine_job(
        &self,
        owner: &str,
        document: &mut Value,
        submitted: &BTreeSet<String>,
    ) -> Vec<LeftOut> {
        let Some(name) = StoredJob::new(document).stack() else { return Vec::new() };
        let stack = StackKey { owner: owner.into(), name: name.into() };
        let Some(copy) = self.stack_copy(&stack) else { return Vec::new() };
        let jobs: BTreeSet<String> = copy.jobs.union(submitted).cloned().collect();
        let allow = copy.allow.as_slice();
        let confinement = Confinement { stack: &stack.name, original: &copy.original, allow, jobs: &jobs };
        match &copy.preview {
            Some(preview) => confine_preview(document, &confinement, preview),
            None => confine(document, &confinement),
        }
    }

    /// Checks that the submitted jobs of copies are confined, and claims their names. The caller must undo that after an error.
    pub(super) fn admit_to_copies(&mut self, new: &Submissions) -> Result<(), Refusal> {
        let documents = new.documents();
        for &(job, document) in &documents {
            let stack = StoredJob::new(document).stack().map(|name| job.sibling(name));
            let holder = self.copy_with_job(job);
            if let Some(holder) = holder.as_ref().filter(|holder| stack.as_ref() != Some(*holder)) {
                let message = format!("the name {job} belongs to {holder}, which is a copy");
                return Err(Refusal::conflict(message, "choose another name, or remove the copy"));
            }
            let Some(stack) = stack.filter(|stack| self.stack_copy(stack).is_some()) else { continue };
            let is_builder = StoredJob::new(document).is_builder();
            if holder.is_none() && !is_builder {
                self.check_unused(job)?;
            }
            let copy = self.open_copy(&stack)?;
            copy.jobs.insert(job.name.clone());
            // The end of its first build must not end a copy that is still empty.
            copy.has_had_jobs |= !is_builder;
        }
        for (job, document) in documents.into_iter().filter(|(job, _)| self.copy_with_job(job).is_some()) {
            self.check_preview_secrets(job, document)?;
            let mut confined = document.clone();
            self.confine_job(&job.owner, &mut confined, &BTreeSet::new());
            if confined != *document {
                let message = format!("the job {job} belongs to a copy of a stack, and is not confined");
                return Err(Refusal::invalid(message).with_hint("submit it again with `covey up`"));
            }
        }
        Ok(())
    }

    /// Marks the submitted steps as succeeded whose effects the data of their copy already has.
    pub(super) fn skip_done_steps(&mut self, new: &Submissions) {
        for (job, _) in new.documents() {
            let Some(stack) = self.copy_with_job(job) else { continue };
            let is_done = self.open_copy(&stack).is_ok_and(|copy| copy.done_steps.remove(&job.name));
            let Some(record) = self.job_mut(job).filter(|record| is_done && record.runs_once()) else {
                continue;
            };
            record.queued = false;
            for index in 0..record.count() {
                let exit = Exit { code: Some(0), ..Exit::NOT_STARTED };
                let done = Completion { uid: record.uid, index, exit, success: true, restart_at: 0 };
                record.complete(&done);
            }
        }
    }

    pub(crate) fn step_copy(
        &mut self,
        at: &Context<'_>,
        stack: &StackKey,
        step: &CopyStep,
    ) -> Result<Answer, Refusal> {
        match step {
            CopyStep::Begin(new) => {
                let secrets = self.secrets.clone();
                self.begin_copy(at, stack, new).inspect_err(|_| self.secrets = secrets)
            }
            CopyStep::Previews { branches } => Ok(Answer::done(self.update_previews(stack, branches))),
            CopyStep::Renew { keep } => {
                let copy = self.open_copy(stack)?;
                copy.state = match *keep || copy.state == CopyState::Permanent {
                    true => CopyState::Permanent,
                    false => CopyState::Temporary { until_ms: at.ms.saturating_add(COPY_LEASE_MS) },
                };
                Ok(CHANGED)
            }
            CopyStep::End => self.end_copy(stack),
            CopyStep::Expire if self.stack_copy(stack).is_some_and(|copy| copy.has_expired(at.ms)) => {
                self.end_copy(stack)
            }
            CopyStep::Expire => Ok(UNCHANGED),
            CopyStep::Forget => Ok(self.forget_copy(stack)),
        }
    }

    /// Returns a copy that is not being removed.
    fn open_copy(&mut self, stack: &StackKey) -> Result<&mut StackCopy, Refusal> {
        let copy = self.stack_mut(stack).and_then(|it| it.copy.as_mut()).ok_or_else(|| no_copy(stack))?;
        if copy.state == CopyState::Removing {
            return Err(Refusal::conflict(format!("the copy {stack} is being removed"), "make a new copy"));
        }
        Ok(copy)
    }

    fn begin_copy(&mut self, at: &Context<'_>, stack: &StackKey, new: &NewCopy) -> Result<Answer, Refusal> {
        let original = stack.sibling(&new.original);
        let jobs = self.check_new_copy(stack, &original)?;
        for secret in self.secrets_of_stack(&original) {
            let record = self.secrets.get(&secret).cloned().filter(|_| secret != variables_secret(&original));
            if let (Some(record), Some(rest)) = (record, secret_of(&original.name, &secret.name)) {
                let key = stack.sibling(&format!("{}.{rest}", stack.name));
                self.set_secret(at, &key, &record.sealed, record.bytes, record.by_run)?;
            }
        }
        if let Some(variables) = &new.variables {
            self.set_secret(at, &variables_secret(stack), &variables.sealed, variables.bytes, true)?;
        }
        let rename = |job: &JobKey| name_in_copy(&job.name, &original.name, &stack.name);
        let is_done = |record: &JobRecord| {
            let is_in_data = new.steps_until_ms.is_some_and(|until_ms| record.changed_ms <= until_ms);
            is_in_data && !record.is_undone && record.is_finished() && record.all_succeeded()
        };
        let done_steps = self.members(&original).filter(|(_, record)| is_done(record));
        let volumes = self.volumes_to_copy(&original).into_iter();
        let copy = StackCopy {
            original: original.name.clone(),
            preview: None,
            allow: new.allow.clone(),
            state: CopyState::Temporary { until_ms: at.ms.saturating_add(COPY_LEASE_MS) },
            jobs,
            has_had_jobs: false,
            filled: volumes.map(|key| VolumeKey { job: stack.sibling(&rename(&key.job)), ..key }).collect(),
            done_steps: done_steps.map(|(job, _)| rename(job)).collect(),
        };
        let left_ignored = self.stacks.get(&original).map(|it| it.ignored().clone()).unwrap_or_default();
        self.stacks
            .insert(stack.clone(), Arc::new(Stack { copy: Some(copy), left_ignored, ..Stack::default() }));
        Ok(CHANGED)
    }

    /// Deletes the jobs and the releases of a copy. The placer then stops its tasks, whose uids it no longer knows.
    pub(super) fn end_copy(&mut self, stack: &StackKey) -> Result<Answer, Refusal> {
        let copy = self.stack_copy(stack).cloned().ok_or_else(|| no_copy(stack))?;
        let own = self.jobs_of(&stack.owner).filter(|(job, _)| copy.has_job(job));
        let jobs: Vec<JobKey> = own.map(|(job, _)| job.clone()).collect();
        for job in &jobs {
            self.jobs.remove(job);
        }
        self.end_following(stack);
        let copy = Some(StackCopy { state: CopyState::Removing, ..copy });
        self.stacks.insert(stack.clone(), Arc::new(Stack { copy, ..Stack::default() }));
        Ok(CHANGED)
    }

    /// Deletes the rest of a copy whose volumes are gone. A secret stays if another stack has come to need it.
    fn forget_copy(&mut self, stack: &StackKey) -> Answer {
        let is_removing = self.stack_copy(stack).is_some_and(|copy| copy.state == CopyState::Removing);
        if !is_removing || self.has_copied_volumes(stack) {
            return UNCHANGED;
        }
        self.remove_unused_secrets(stack, |_| true);
        self.stacks.remove(stack);
        CHANGED
    }

    /// Deletes the selected secrets of a stack that no job needs.
    pub(super) fn remove_unused_secrets(&mut self, stack: &StackKey, is_selected: fn(&SecretRecord) -> bool) {
        for secret in self.secrets_of_stack(stack) {
            let is_needed =
                self.jobs_of(&stack.owner).any(|(_, job)| job.needed_secrets().contains(&secret.name));
            if !is_needed && self.secrets.get(&secret).is_some_and(|record| is_selected(record)) {
                self.secrets.remove(&secret);
            }
        }
    }

    /// Whether a copy has any job, including one-off jobs.
    pub(super) fn has_jobs_of(&self, stack: &StackKey, copy: &StackCopy) -> bool {
        self.jobs_of(&stack.owner).any(|(job, _)| copy.has_job(job))
    }

    /// Whether the stack is a copy, and any of its volumes is recorded.
    pub(super) fn has_copied_volumes(&self, stack: &StackKey) -> bool {
        self.volumes_of_copy(stack).iter().any(|key| self.volumes.get(key).is_some())
    }
}

fn no_copy(stack: &StackKey) -> Refusal {
    Refusal::not_found(format!("{stack} is not a copy of a stack"), "`covey stack ls` shows the copies")
}
