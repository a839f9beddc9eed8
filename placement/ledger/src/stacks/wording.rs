//! Describes a release in words, for the command line, `covey why` and events. No text contains the value of a variable or of
//! an edit.

use super::{Outcome, Release, ReleaseKind, ReleaseState, Rollback, Stack, StackKey};

impl Stack {
    /// Returns the newest release that has failed or was rolled back, unless a later release is done.
    pub fn failed_release(&self) -> Option<&Release> {
        let newest_first = self.present().iter().rev();
        newest_first.take_while(|it| it.state != ReleaseState::Done).find(|it| it.failure.is_some())
    }
}

impl Release {
    /// Says in one line what the release has changed, why it has failed, and what its rollback has done.
    pub fn outcome_text(&self, stack: &StackKey) -> String {
        self.outcome_sentences(&stack.to_string()).join("; ")
    }

    /// Returns the sentences of [`Self::outcome_text`]. `stack` is the name that the reader would use in a command.
    pub fn outcome_sentences(&self, stack: &str) -> Vec<String> {
        let mut sentences = vec![self.headline(stack)];
        let Some(rollback) = &self.rollback else {
            sentences.push(self.change_text());
            return sentences;
        };
        sentences.extend(rollback.sentences(stack));
        sentences.extend(listed("secrets that keep their new values", &self.secrets));
        if self.kind == ReleaseKind::Variables {
            sentences.push(
                "the new variables stay stored for the next release; `covey env set` changes them".into(),
            );
        }
        sentences
    }

    /// Says how far the release has come, and why it has failed.
    pub fn headline(&self, stack: &str) -> String {
        let state = match self.state {
            ReleaseState::Running if self.rollback.is_some() => "is being rolled back",
            ReleaseState::Running => "is running",
            ReleaseState::Done => "is done",
            ReleaseState::RolledBack => "was rolled back",
            ReleaseState::Failed => "failed",
            ReleaseState::Superseded => "was superseded by a newer release",
        };
        let subject = format!("release {} of {stack} {state}", self.number);
        let Some(failure) = &self.failure else { return subject };
        let cause = failure.cause.text();
        if cause.contains(&failure.job) {
            format!("{subject}: {cause}")
        } else {
            format!("{subject} because of {}: {cause}", failure.job)
        }
    }

    /// Says what the release has changed.
    pub fn change_text(&self) -> String {
        let kind = match self.kind {
            ReleaseKind::Deploy | ReleaseKind::Edit => None,
            ReleaseKind::Variables => Some("new variables".to_owned()),
            ReleaseKind::Rollback { to } => Some(format!("rollback to release {to}")),
            ReleaseKind::Adopted => {
                Some("the jobs as the cell found them after an upgrade or a restore".to_owned())
            }
        };
        let mut changed = self.changed.clone();
        let own_edits = self.edits.iter().filter(|edit| edit.release == self.number);
        changed.extend(own_edits.map(|edit| edit.job.clone()));
        let parts = [
            kind,
            listed(if self.number == 1 { "created" } else { "changed" }, &changed),
            listed("removed", self.removed.union(&self.left)),
            listed("stopped, and changed from the next start", &self.deferred),
            listed("new secret values", &self.secrets),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        if parts.is_empty() { "no task had to start".to_owned() } else { parts.join("; ") }
    }
}

impl Rollback {
    fn sentences(&self, stack: &str) -> Vec<String> {
        let to = self.to;
        let with = |label: &str, wanted: Outcome| {
            let jobs = self.outcomes.iter().filter(|(_, outcome)| **outcome == wanted);
            listed(label, jobs.map(|(name, _)| name))
        };
        let kept = with("still on the new image, which may have converted the data", Outcome::KeptImage);
        let go_back = kept.is_some().then(|| format!("to go back anyway: `covey rollback {stack} {to}`"));
        let sentences = [
            with(&format!("returned to release {to}"), Outcome::Returned),
            with("stopped, without deleting any volumes", Outcome::Stopped),
            with("steps that ran and are not undone", Outcome::StepRan),
            with("not returned, because the cell rejects the earlier definition", Outcome::Rejected),
            listed("waiting to return", &self.waiting),
            kept,
            go_back,
        ];
        sentences.into_iter().flatten().collect()
    }
}

/// Returns `LABEL: NAME, NAME`, or `None` if there are no names.
fn listed<'a>(label: &str, names: impl IntoIterator<Item = &'a String>) -> Option<String> {
    let names: Vec<&str> = names.into_iter().map(String::as_str).collect();
    (!names.is_empty()).then(|| format!("{label}: {}", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{UpdateCause, stacks::Failure};

    fn rolled_back() -> Release {
        let outcomes =
            [("db", Outcome::KeptImage), ("migrate", Outcome::StepRan), ("web", Outcome::Returned)];
        let outcomes = outcomes.into_iter().map(|(name, outcome)| (name.to_owned(), outcome)).collect();
        let cause = UpdateCause::Aborted { by: "ann".into() };
        Release {
            number: 4,
            state: ReleaseState::RolledBack,
            secrets: ["shop.key".to_owned()].into(),
            failure: Some(Failure { job: "web".into(), index: None, cause }),
            rollback: Some(Rollback { to: 3, outcomes, ..Rollback::default() }),
            ..Release::default()
        }
    }

    #[test]
    fn a_rollback_names_everything_that_it_has_not_undone() {
        let expected = [
            "release 4 of shop was rolled back because of web: ann aborted the update",
            "returned to release 3: web",
            "steps that ran and are not undone: migrate",
            "still on the new image, which may have converted the data: db",
            "to go back anyway: `covey rollback shop 3`",
            "secrets that keep their new values: shop.key",
        ];
        assert_eq!(rolled_back().outcome_sentences("shop"), expected);
    }

    #[test]
    fn a_failure_is_remembered_until_a_release_is_done() {
        let next = Release { number: 5, ..Release::default() };
        let mut stack = Stack { releases: vec![rolled_back(), next], ..Stack::default() };
        assert_eq!(stack.failed_release().map(|release| release.number), Some(4));
        stack.releases[1].state = ReleaseState::Done;
        assert_eq!(stack.failed_release(), None);
    }
}
