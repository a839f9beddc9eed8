//! The previews of a stack: permanent copies that begin with nothing of the original (docs/following.md).

use std::{collections::BTreeSet, sync::Arc};

use model::{
    error::Refusal,
    ids::JobKey,
    job::Job,
    preview::{self, Labels, MAX_PREVIEWS, Preview},
};
use serde_json::Value;

use super::{CopyState, ReleaseKind, Stack, StackCopy, StackKey};
use crate::{Ledger, context::Context};

/// How many of the branches without a preview are recorded.
const MAX_WITHOUT_PREVIEW: usize = 10;

impl Ledger {
    /// Returns the branch and the host of a stack that is a preview.
    pub fn preview(&self, stack: &StackKey) -> Option<&Preview> {
        self.stack_copy(stack)?.preview.as_ref()
    }

    /// Returns the previews of a stack, without those that are being removed.
    pub fn previews_of<'a>(
        &'a self,
        stack: &'a StackKey,
    ) -> impl Iterator<Item = (&'a StackKey, &'a Preview)> {
        self.previews_in_state(stack, CopyState::Permanent)
    }

    fn previews_in_state<'a>(
        &'a self,
        stack: &'a StackKey,
        state: CopyState,
    ) -> impl Iterator<Item = (&'a StackKey, &'a Preview)> {
        self.stacks_of(&stack.owner).filter_map(move |(key, other)| {
            let copy =
                other.copy.as_ref().filter(|copy| copy.original == stack.name && copy.state == state)?;
            Some((key, copy.preview.as_ref()?))
        })
    }

    /// Returns the name under which the variables for a preview are stored, unless a real stack has that name.
    pub fn variables_for_preview(&self, stack: &StackKey) -> Option<StackKey> {
        let copy = self.stack_copy(stack).filter(|copy| copy.preview.is_some())?;
        let key = stack.sibling(&preview::variables_stack(&copy.original));
        (!self.stacks.contains_key(&key) && self.following(&key).is_none()).then_some(key)
    }

    /// Says how to set a variable for the commits of a followed stack or a preview.
    pub fn set_variable_hint(&self, stack: &StackKey) -> String {
        let target = match self.stack_copy(stack).filter(|copy| copy.preview.is_some()) {
            Some(copy) => format!("{} --previews", stack.sibling(&copy.original)),
            None => stack.to_string(),
        };
        format!("set it with `covey env set --stack {target} NAME=VALUE`")
    }

    /// Whether a listing with these branches changes anything about the previews of a stack.
    pub fn would_change_previews(&self, stack: &StackKey, branches: &[String]) -> bool {
        self.clone().update_previews(stack, branches)
    }

    /// Removes the previews whose branches are not listed, and adds the missing ones. Returns whether anything has changed.
    pub(super) fn update_previews(&mut self, stack: &StackKey, branches: &[String]) -> bool {
        let source = self.following(stack).map(|following| following.source.clone()).unwrap_or_default();
        let is_wanted = |branch: &&String| {
            source.branch.as_ref() != Some(*branch)
                && source
                    .previews
                    .as_ref()
                    .is_some_and(|previews| preview::matches(&previews.pattern, branch))
        };
        let wanted: BTreeSet<&String> = branches.iter().filter(is_wanted).collect();
        let gone = self.previews_of(stack).filter(|(_, preview)| !wanted.contains(&preview.branch));
        let gone: Vec<StackKey> = gone.map(|(key, _)| key.clone()).collect();
        let mut has_changed = false;
        for key in &gone {
            has_changed |= self.end_copy(key).is_ok();
        }
        let domain = source.previews.as_ref().map_or("", |previews| previews.domain.as_str());
        let mut without_preview = Vec::new();
        for branch in wanted {
            match self.choose_preview(stack, branch, domain) {
                Some((key, preview)) => has_changed |= self.set_preview(&key, &stack.name, preview),
                None => without_preview.push(branch.clone()),
            }
        }
        without_preview.truncate(MAX_WITHOUT_PREVIEW);
        if let Some(following) =
            self.followed.get_mut(stack).filter(|it| it.without_preview != without_preview)
        {
            Arc::make_mut(following).without_preview = without_preview;
            has_changed = true;
        }
        has_changed
    }

    /// Returns the stack and the host for a branch, or `None` if it must wait. A preview keeps its label for life.
    fn choose_preview(&self, stack: &StackKey, branch: &str, domain: &str) -> Option<(StackKey, Preview)> {
        let named = |label: String| {
            let host = format!("{label}.{domain}").to_ascii_lowercase();
            (stack.sibling(&format!("{}-{label}", stack.name)), Preview { branch: branch.into(), host })
        };
        let Labels { plain, hashed } = Labels::new(&stack.name, branch);
        let plain = plain.map(named);
        let hashed = hashed.map(named);
        if let Some((known, _)) = self.previews_of(stack).find(|(_, preview)| preview.branch == branch) {
            return plain.into_iter().chain(hashed).find(|(key, _)| key == known);
        }
        let is_leaving =
            self.previews_in_state(stack, CopyState::Removing).any(|(_, it)| it.branch == branch);
        if is_leaving || self.previews_of(stack).count() >= MAX_PREVIEWS {
            return None;
        }
        let routes = self.routes();
        let is_host_free = |new: &Preview| {
            let mut previews = self.stacks.values().filter_map(|it| it.copy.as_ref()?.preview.as_ref());
            !routes.iter().any(|it| new.has_host(&it.route.name)) && !previews.any(|it| it.host == new.host)
        };
        // Behind a wildcard, any plain name may be in use.
        let wildcard = format!("*.{domain}").to_ascii_lowercase();
        let plain = plain.filter(|_| routes.iter().all(|it| it.route.name != wildcard));
        plain.into_iter().chain(hashed).find(|(key, new)| self.is_name_free(key) && is_host_free(new))
    }

    /// Whether nothing exists under the names that a new stack would use.
    fn is_name_free(&self, stack: &StackKey) -> bool {
        let prefix = format!("{}-", stack.name);
        let is_own = |job: &JobKey, of_stack: Option<&str>| {
            job.name == stack.name || job.name.starts_with(&prefix) || of_stack == Some(stack.name.as_str())
        };
        !self.stacks.contains_key(stack)
            && self.stack_names(&stack.owner).all(|name| name != stack.name)
            && self.secrets_of_stack(stack).is_empty()
            && !self.jobs_of(&stack.owner).any(|(job, record)| is_own(job, record.stored().stack()))
            && !self.volumes.of_owner(&stack.owner).any(|(key, it)| is_own(&key.job, it.stack.as_deref()))
    }

    /// Records a new preview, or the new host of a known one. Returns whether that is a change.
    fn set_preview(&mut self, stack: &StackKey, original: &str, preview: Preview) -> bool {
        if self.preview(stack) == Some(&preview) {
            return false;
        }
        if let Some(copy) = self.stack_mut(stack).and_then(|known| known.copy.as_mut()) {
            copy.preview = Some(preview);
            return true;
        }
        let copy = StackCopy {
            original: original.into(),
            preview: Some(preview),
            allow: Vec::new(),
            state: CopyState::Permanent,
            jobs: BTreeSet::new(),
            has_had_jobs: false,
            filled: BTreeSet::new(),
            done_steps: BTreeSet::new(),
        };
        self.stacks.insert(stack.clone(), Arc::new(Stack { copy: Some(copy), ..Stack::default() }));
        true
    }

    /// Refuses a user's files for a preview. They were probably meant for a stack of their own, whose data would be deleted
    /// with the branch.
    pub(super) fn check_preview_release(
        &self,
        at: &Context<'_>,
        stack: &StackKey,
        kind: ReleaseKind,
    ) -> Result<(), Refusal> {
        if kind == ReleaseKind::Deploy && at.by.is_some() && !at.is_limited_task {
            self.check_not_preview(stack)?;
        }
        Ok(())
    }

    /// # Errors
    /// Returns `conflict` if the stack is a preview.
    pub fn check_not_preview(&self, stack: &StackKey) -> Result<(), Refusal> {
        let Some(preview) = self.preview(stack) else { return Ok(()) };
        let message = format!("{stack} is the preview of the branch {}", preview.branch.escape_debug());
        Err(Refusal::conflict(message, "push to that branch, or choose another name with --stack"))
    }

    /// Whether a job belongs to a preview.
    pub(crate) fn is_in_preview(&self, job: &JobKey) -> bool {
        self.copy_with_job(job).is_some_and(|stack| self.preview(&stack).is_some())
    }

    /// Checks that a job of a preview reads only the preview's own secrets, whoever submits it.
    pub(super) fn check_preview_secrets(&self, job: &JobKey, document: &Value) -> Result<(), Refusal> {
        let Some(stack) = self.copy_with_job(job).filter(|it| self.preview(it).is_some()) else {
            return Ok(());
        };
        // An invalid document is refused later.
        let Ok(parsed) = Job::from_document(document) else { return Ok(()) };
        let mut names = parsed.templates().flat_map(|task| task.container.files.secret_names());
        let Some(name) = names.find(|name| !preview::is_own_secret(&stack.name, name)) else { return Ok(()) };
        let message = format!("the job {job} belongs to a preview, and may not read the secret {name}");
        let hint = "give the secret an `environment`, and set that variable with `covey env set --previews`";
        Err(Refusal::denied(message, hint))
    }
}
