//! Creates a stack from pasted files, or releases it with other files or variables. [`plan`] and [`change`] prepare the
//! same submission, and differ only in their last step.

use std::collections::BTreeSet;

use agent_images::Images;
use api::{
    JobDocument, Secret, calls,
    documents::{
        change::SubmittedAll,
        diff::{Diff, JobDiff},
        sources::{Diagnostic, MissingVariable, StackPlan, StackVariable, VariableOrigin, Variables},
    },
};
use compose::{HeldVolume, Message};
use jobtext::{
    source::{Recorded, Rejected},
    stack::diagnostics,
    words::reword_refusal,
};
use ledger::{
    Origin,
    stacks::{ReleaseKind, StackKey, shares_address},
};
use model::{
    error::{ErrorCode, Refusal},
    job::stack::STACK_LABEL,
};
use oci_image::digest::Digest;
use serde_json::{Value, json};

use super::{Draft, convert, needs_build, needs_client, volume_facts};
use crate::{
    jobs::sources::{changed_variables, number_of_latest, retry},
    request::{context::Context, encoded::Encoded, gather},
};

/// The maximum number of missing variables that a plan lists.
const MAX_MISSING: usize = 1_000;
/// The codes of the refusals that a plan reports as errors of the files. Others, such as a timeout, fail the request.
const ERRORS_OF_FILES: [ErrorCode; 5] =
    [ErrorCode::Invalid, ErrorCode::NotFound, ErrorCode::Conflict, ErrorCode::Denied, ErrorCode::OverQuota];

/// Makes the release.
pub(crate) async fn change(
    cx: Context<'_>,
    images: &Images,
    key: StackKey,
    call: calls::ChangeStack,
) -> Result<Encoded<SubmittedAll>, Refusal> {
    let mut edit = Edit::new(cx, images, key, call).await?;
    let documents = edit.prepare().await?;
    let Edit { mut draft, jobs, remarks, .. } = edit;
    draft.notes.extend(remarks.iter().map(Message::to_string));
    draft.submit(documents).await.map_err(|why| reword_refusal(why, &jobs))
}

/// Shows what [`change`] would do.
pub(crate) async fn plan(
    cx: Context<'_>,
    images: &Images,
    key: StackKey,
    call: calls::ChangeStack,
) -> Result<StackPlan, Refusal> {
    let mut edit = Edit::new(cx, images, key, call).await?;
    let mut plan = StackPlan { read: number_of_latest(&edit.draft.stack), ..StackPlan::default() };
    let source = edit.source.clone();
    let variables = edit.draft.inputs.variables.clone();
    let missing = match web::parse_in_thread(move || source.missing_variables(&variables)).await? {
        Ok(missing) => missing,
        Err(errors) => return Ok(StackPlan { errors: diagnostics(errors), ..plan }),
    };
    let mut errors = Vec::new();
    match edit.diff().await {
        Ok(diff) => plan.diff = diff,
        Err(rejected) if !ERRORS_OF_FILES.contains(&rejected.refusal.code) => return Err(rejected.refusal),
        Err(rejected) if rejected.errors.is_empty() => plan.errors.push(rejected.refusal.into()),
        Err(rejected) => errors = rejected.errors,
    }
    for (name, variable) in missing.iter().take(MAX_MISSING) {
        let is_required = variable.is_required || errors.iter().any(|error| variable.explains(error));
        plan.missing.push(MissingVariable {
            name: name.clone(),
            message: variable.message.clone(),
            is_required,
        });
    }
    errors.retain(|error| !missing.values().take(MAX_MISSING).any(|variable| variable.explains(error)));
    plan.errors.extend(diagnostics(errors));
    plan.notes.extend(edit.draft.notes.into_iter().map(Diagnostic::from));
    plan.notes.extend(diagnostics(edit.remarks));
    Ok(plan)
}

/// Returns what the files say about the key of an edit. If that changes, the files replace the edit.
fn value_in<'a>(stack: &'a compose::Stack, edit: &ledger::stacks::Edit) -> Option<&'a Value> {
    let job = stack.jobs.iter().find(|job| job.name == edit.job)?;
    edit.path.iter().try_fold(&job.document, |table, key| table.get(key))
}

/// A release with other files or variables that is being prepared.
struct Edit<'a> {
    draft: Draft<'a>,
    /// Empty if the stack is new.
    old_source: Recorded,
    old_variables: Variables,
    source: Recorded,
    /// The converted jobs.
    jobs: Vec<compose::Job>,
    /// The notes that are about a line of the files.
    remarks: Vec<Message>,
}

impl<'a> Edit<'a> {
    /// Applies the call to the stored source and variables.
    async fn new(
        cx: Context<'a>,
        images: &'a Images,
        key: StackKey,
        call: calls::ChangeStack,
    ) -> Result<Self, Refusal> {
        let mut draft =
            Draft::new(cx, images, key, |stack| Some(stack.current().cloned().unwrap_or_default()))?;
        draft.inputs.edits = draft.ledger.edits_since(&draft.key, &draft.stack, &draft.base);
        let old_variables = draft.read_variables().await?.into_values();
        draft.inputs.variables = changed_variables(&call, old_variables.clone(), &draft.cx)?;
        draft.inputs.replaced_variables = call.set.keys().chain(&call.remove).cloned().collect();
        draft.inputs.read = call.read.or(draft.inputs.read);
        draft.inputs.message = call.message;
        draft.inputs.kind = ReleaseKind::Variables;

        let is_new = draft.inputs.read == Some(0);
        let old_source = if is_new { Recorded::default() } else { draft.recorded()? };
        let mut source = old_source.clone();
        if is_new {
            source = Recorded::pasted(&draft.key.name, call.files, &mut draft.inputs.variables);
            source.ignored.clone_from(draft.stack.ignored());
        } else {
            for (path, text) in call.files {
                let missing = || needs_client(format!("the source of {} has no file {path}", draft.key));
                *source.files.get_mut(&path).ok_or_else(missing)? = text;
            }
        }
        if source != old_source {
            source.check_size()?;
            source.edited_by = Some(draft.cx.stamp.principal.name().to_owned());
            let stored = draft.inputs.source.get_or_insert_default();
            stored.json = json!(source).to_string().into();
            stored.ignored.clone_from(&source.ignored);
            draft.inputs.kind = ReleaseKind::Deploy;
            draft.inputs.commit = None;
        }
        Ok(Edit { draft, old_source, old_variables, source, jobs: Vec::new(), remarks: Vec::new() })
    }

    /// Converts the files, completes the draft, and returns the documents to submit.
    async fn prepare(&mut self) -> Result<Vec<JobDocument>, Rejected> {
        let facts = volume_facts(&self.draft.cx, &self.draft.ledger, &self.draft.key).await?;
        let volumes = facts.volumes.clone();
        // If the old inputs are not valid, every build and secret counts as changed.
        let old = convert(&self.old_source, &self.old_variables, &facts).await.unwrap_or_default();
        if self.source != self.old_source && !self.draft.inputs.edits.is_empty() {
            // Like `old`, this lacks what the images declare.
            let edited = convert(&self.source, &self.draft.inputs.variables, &facts).await?;
            self.draft.inputs.edits.retain(|edit| value_in(&old, edit) == value_in(&edited, edit));
        }
        let new = self.draft.convert(&self.source, facts).await?;
        self.carry_over(&old, &new)?;
        if self.draft.base.number == 0 {
            self.begin_stack(&new, &volumes)?;
        }
        if self.source != self.old_source {
            self.drop_services(&old, &new);
            self.remark_on_files(&new);
        }
        self.note_unused_variables(&new);
        let documents = self.draft.complete(&new).await.map_err(|why| Rejected::blaming(why, &new.jobs))?;
        self.jobs = new.jobs;
        Ok(documents)
    }

    /// Keeps the built images, the secrets and the removed services of the present release.
    fn carry_over(&mut self, old: &compose::Stack, new: &compose::Stack) -> Result<(), Rejected> {
        let draft = &mut self.draft;
        for job in new.jobs.iter().filter(|job| job.build.is_some() && !draft.skips_build(job)) {
            if !old.jobs.iter().any(|it| it.image == job.image && it.build == job.build) {
                return Err(needs_build(job));
            }
        }
        // A service that a user has removed comes back only with `covey up`.
        let removed = old.jobs.iter().filter(|job| !draft.base.jobs.contains_key(&job.name));
        draft.spared.extend(removed.map(|job| job.name.clone()));
        // An unchanged secret is left alone, because `covey secret set` may have replaced its value.
        for (name, value) in new.secrets.iter().filter(|(name, value)| old.secrets.get(*name) != Some(*value))
        {
            draft.inputs.secrets.insert(name.clone(), Secret::encode(value));
        }
        Ok(())
    }

    /// Records what a first `covey up` would, and names the volumes that an earlier stack has left.
    fn begin_stack(&mut self, new: &compose::Stack, volumes: &[HeldVolume]) -> Result<(), Refusal> {
        let draft = &mut self.draft;
        if new.name != draft.key.name {
            let message = format!("`{}` cannot name a stack", draft.key.name);
            return Err(Refusal::invalid(message).with_hint(&format!("name it {}", new.name)));
        }
        let documents: Vec<_> = new.jobs.iter().map(|job| &job.document).collect();
        draft.first_origin = Some(Origin {
            file: self.source.named.first().cloned().unwrap_or_default(),
            digest: Digest::of(json!(documents).to_string().as_bytes()).hex(),
            arguments: [(STACK_LABEL.to_owned(), new.name.clone())].into(),
            selectors: vec![STACK_LABEL.to_owned()],
        });
        for (name, line) in &new.file_variables {
            let listed = StackVariable::new(line.value.clone(), VariableOrigin::EnvFileLine);
            draft.inputs.variables.entry(name.clone()).or_insert(listed);
        }
        let is_left = |held: &&HeldVolume| {
            held.stack.as_ref() == Some(&new.name) || new.jobs.iter().any(|job| job.name == held.job)
        };
        for HeldVolume { job, name, .. } in volumes.iter().filter(is_left) {
            draft.notes.push(format!(
                "the volume {name} of {job} remains from an earlier stack, and a service that uses it starts with the old data; \
                 choose another name for the stack to start empty"
            ));
        }
        Ok(())
    }

    /// Stops the services that this edit deletes from the files. Those that an earlier release has left running stay.
    fn drop_services(&mut self, old: &compose::Stack, new: &compose::Stack) {
        let draft = &mut self.draft;
        let has = |stack: &compose::Stack, name: &str| stack.jobs.iter().any(|job| job.name == name);
        for (job, record) in draft.ledger.members(&draft.key) {
            if !record.is_ended() && has(old, &job.name) && !has(new, &job.name) {
                draft.notes.push(format!(
                    "{} is stopped, because the files no longer have it; volumes are kept",
                    job.name
                ));
                draft.dropped.push(job.name.clone());
            }
        }
    }

    fn remark_on_files(&mut self, new: &compose::Stack) {
        if self.draft.ledger.following(&self.draft.key).is_some() {
            let note = format!("{} follows a branch, whose next commit replaces these files", self.draft.key);
            self.draft.notes.push(note);
        }
        self.remarks.clone_from(&new.notes);
        let mut unbuilt = BTreeSet::new();
        for job in &new.jobs {
            if !self.draft.base.jobs.contains_key(&job.name) {
                self.remarks.extend_from_slice(&job.remarks);
            }
            if self.draft.skips_build(job) && unbuilt.insert(&job.image) {
                let text = format!("`build` is skipped, and the image {} is used as it is", job.image);
                let hint = Some(format!("to build it, {}", compose::NEEDS_CLIENT_HINT));
                self.remarks.push(Message {
                    place: job.place_of_image().clone(),
                    text,
                    hint,
                    variable: None,
                });
            }
        }
    }

    fn note_unused_variables(&mut self, new: &compose::Stack) {
        let draft = &mut self.draft;
        // The files of a failed commit may use them.
        if retry::failed_commit(&draft.ledger, &draft.key).is_some() {
            return;
        }
        for name in &draft.inputs.replaced_variables {
            let is_used = new.variables.contains_key(name) || new.file_variables.contains_key(name);
            if draft.inputs.variables.contains_key(name) && !is_used {
                draft.notes.push(format!("{name} is stored, but the Compose files do not use it"));
            }
        }
    }

    /// Prepares the submission, and asks the placer what it would change.
    async fn diff(&mut self) -> Result<Diff, Rejected> {
        let documents = self.prepare().await?;
        let blame = |why: Refusal| Rejected::blaming(why, &self.jobs);
        let mut call = self.draft.submission(documents).map_err(blame)?.into_diff();
        let draft = &self.draft;
        let mut stopped = Vec::new();
        for (job, record) in
            draft.ledger.members(&draft.key).filter(|(job, _)| draft.dropped.contains(&job.name))
        {
            if call.documents.iter().any(|new| shares_address(&record.document, new.json())) {
                call.replaced.push(job.name.clone());
            }
            stopped.push(JobDiff {
                job: job.name.clone(),
                owner: job.owner.clone(),
                from: Some(record.version.number),
                changed: "stopped; volumes are kept".to_owned(),
                ..JobDiff::default()
            });
        }
        let mut diff = gather::read(&draft.cx, call).await.map_err(blame)?.decode()?;
        diff.jobs.extend(stopped);
        Ok(diff)
    }
}
