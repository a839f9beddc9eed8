//! Restores the history of a stack from a snapshot, after its jobs.

use std::sync::Arc;

use model::{ids::Version, job::document::memory_bytes};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Release, ReleaseKind, ReleaseState, Stack, StackKey};
use crate::{Ledger, context::Context};

/// The most memory that the releases in one piece may take. Only very large edits reach it.
const MAX_RELEASES_BYTES: usize = 4 << 20;

/// A piece of a saved stack. A whole stack, with a source for each release, may not fit in one entry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StackPiece {
    pub stack: StackKey,
    /// One source, one definition, or all releases.
    #[schemars(with = "Value")]
    pub content: Stack,
    /// Whether this is the piece with the releases, which completes the stack.
    pub is_last: bool,
}

impl Stack {
    /// Whether the stack has releases that cannot be derived from its jobs.
    pub(super) fn has_history(&self) -> bool {
        self.releases.iter().any(|release| release.kind != ReleaseKind::Adopted)
    }

    /// Splits a saved stack into the pieces that restore it.
    pub(crate) fn pieces(&self, key: &StackKey) -> Vec<StackPiece> {
        let piece = |content: Stack, is_last: bool| StackPiece { stack: key.clone(), content, is_last };
        let mut pieces = Vec::new();
        for source in self.sources.clone() {
            pieces.push(piece(Stack { sources: [source].into(), ..Stack::default() }, false));
        }
        for definition in self.definitions.clone() {
            pieces.push(piece(Stack { definitions: [definition].into(), ..Stack::default() }, false));
        }
        let mut releases = self.releases.clone();
        while releases.len() > 1 && memory_bytes(&json!(releases)) > MAX_RELEASES_BYTES {
            releases.remove(0);
        }
        let last = Stack {
            releases,
            removed_after: self.removed_after,
            copy: self.copy.clone(),
            ..Stack::default()
        };
        pieces.push(piece(last, true));
        pieces
    }
}

impl Ledger {
    /// Applies a piece. A stack that has a history in this cell keeps it, and continues its numbers.
    pub(crate) fn restore_stack(&mut self, at: &Context<'_>, piece: &StackPiece) {
        let StackPiece { stack: key, content: saved, is_last } = piece;
        let mut stack = self.stacks.get(key).map(|stack| Stack::clone(stack)).unwrap_or_default();
        stack.sources.extend(saved.sources.clone());
        stack.definitions.extend(saved.definitions.clone());
        if *is_last {
            if !stack.has_history() && saved.has_history() {
                stack.copy.clone_from(&saved.copy);
                stack.removed_after = saved.removed_after;
                stack.releases = saved.releases.iter().map(|it| self.imported(at, key, saved, it)).collect();
            }
            self.record_restored_jobs(at, key, &mut stack, &saved.current().cloned().unwrap_or_default());
            stack.forget_unused();
        }
        self.stacks.insert(key.clone(), Arc::new(stack));
    }

    /// Adapts a saved release to this cell, in which its jobs have other versions, and its updates do not exist.
    fn imported(&self, at: &Context<'_>, key: &StackKey, saved: &Stack, release: &Release) -> Release {
        let mut release = release.clone();
        if release.state == ReleaseState::Running {
            release.end(ReleaseState::Superseded, at.ms);
        }
        for (name, job) in &mut release.jobs {
            let same = self.jobs.get(&key.sibling(name)).filter(|it| it.definition_hash() == job.definition);
            // Any other definition counts as older than all versions in this cell (PROTOCOL no-downgrade).
            job.version = same.map_or(Version::default(), |record| record.version);
        }
        if saved.last_done().is_some_and(|done| done.number == release.number) {
            // Jobs that had ended are not restored, and an automatic rollback must not run them again.
            release.jobs.retain(|name, _| self.jobs.contains_key(&key.sibling(name)));
        }
        release
    }

    /// Adds a release with the inputs of `saved`, unless the stack's current release describes the restored jobs.
    fn record_restored_jobs(&self, at: &Context<'_>, key: &StackKey, stack: &mut Stack, saved: &Release) {
        let is_accurate = |current: &Release| {
            let mut live = self.members(key).filter(|(_, record)| !record.is_ended());
            current.source == saved.source
                && current.variables == saved.variables
                && live.all(|(job, record)| {
                    current.jobs.get(&job.name).is_some_and(|it| it.definition == record.definition_hash())
                })
        };
        let was_interrupted = stack.latest().is_some_and(|latest| latest.state == ReleaseState::Superseded);
        if !was_interrupted && stack.current().is_some_and(is_accurate) {
            return;
        }
        if let Some(running) = stack.releases.last_mut().filter(|it| it.state == ReleaseState::Running) {
            running.end(ReleaseState::Superseded, at.ms);
        }
        let release = Release {
            number: stack.next_number(),
            by: at.by.cloned(),
            message: Some("restored from a snapshot".into()),
            commit: saved.commit.clone(),
            source: saved.source.clone(),
            variables: saved.variables,
            edits: saved.edits.clone(),
            ..self.adopted_release(key, stack, at.ms)
        };
        stack.push(release);
    }
}
