//! Collects and prints the results of one change to each of several targets.

use std::{collections::BTreeMap, time::Instant};

use api::{JobName, documents::change::Changed};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::{
    args::{jobs::wait_options::WaitOptions, values::names::Target},
    commands::{
        jobs::{
            goal::{Goal, time_left, wait_for},
            targets::Resolved,
        },
        stacks,
    },
    document,
    failure::Failure,
    output::{current_user, printable},
    session::Session,
};

/// If the cell rejects the change of one target among several, the others are still changed.
pub(crate) struct Outcomes<'a> {
    session: &'a Session,
    is_single: bool,
    documents: Vec<Value>,
    accepted: Vec<Target>,
    rejected: usize,
}

impl<'a> Outcomes<'a> {
    pub(crate) fn new(resolved: &Resolved, session: &'a Session) -> Self {
        let is_single = resolved.single().is_some();
        Outcomes { session, is_single, documents: Vec::new(), accepted: Vec::new(), rejected: 0 }
    }

    /// Records a response. Its text is printed at once, so that an interrupted command has shown what it did.
    pub(crate) fn add<T: DeserializeOwned + Default>(
        &mut self,
        target: &Target,
        response: Result<Value, Failure>,
        describe: impl FnOnce(&T) -> String,
    ) -> Result<(), Failure> {
        let text = match response {
            Ok(done) => {
                let text = describe(&document::read(&done)?);
                self.documents.push(done);
                self.accepted.push(target.clone());
                text
            }
            Err(Failure::Refused(refusal)) if !self.is_single => {
                let owner = target.job.owner.as_deref().unwrap_or(current_user());
                self.documents.push(json!({"job": target.job.name, "owner": owner, "error": refusal}));
                self.rejected += 1;
                let hint = refusal.hint.map(|hint| format!("\n  hint: {hint}")).unwrap_or_default();
                format!("{target} is not changed: {}{hint}", refusal.message)
            }
            Err(why) => return Err(why),
        };
        text.lines().try_for_each(|line| self.session.out.print_unless_json(&printable(line)))
    }

    /// Records the response to one change of several jobs.
    pub(crate) fn add_all(
        &mut self,
        jobs: Vec<Changed>,
        describe: impl Fn(&Target, &Changed) -> String,
    ) -> Result<(), Failure> {
        for done in jobs {
            let owner = Some(done.owner.clone()).filter(|owner| owner != current_user());
            let target = Target { job: JobName { owner, name: done.name.clone() }, index: None };
            self.add(&target, Ok(json!(done)), |done: &Changed| describe(&target, done))?;
        }
        Ok(())
    }

    pub(crate) fn all_accepted(&self) -> bool {
        self.rejected == 0
    }

    /// Names the releases that the changes have begun, and waits for them if the user asked for it. Returns `wait` with the time
    /// that is left.
    pub(crate) async fn follow_releases(&self, wait: WaitOptions) -> Result<WaitOptions, Failure> {
        // The last release of a stack includes the changes of the earlier ones.
        let mut latest = BTreeMap::<(String, String), u64>::new();
        for done in &self.documents {
            let Changed { owner, release, .. } = document::read(done)?;
            latest.extend(release.map(|release| ((owner, release.stack), release.number)));
        }
        let began = Instant::now();
        let remaining = || wait.timeout.map(|timeout| time_left(timeout, began.elapsed()));
        for ((owner, name), number) in latest {
            let stack = JobName { owner: Some(owner).filter(|owner| owner != current_user()), name };
            self.session.out.print_unless_json(&printable(&format!("release {number} of {stack}")))?;
            if wait.wait && self.all_accepted() {
                stacks::wait::until_ended(&stack, number, remaining(), self.session).await?;
            }
        }
        Ok(WaitOptions { wait: wait.wait, timeout: remaining() })
    }

    /// Waits if the user asked for it, and prints the JSON document.
    pub(crate) async fn finish(self, goal: Goal, wait: WaitOptions) -> Result<(), Failure> {
        if self.all_accepted() {
            wait_for(goal, &self.accepted, wait, self.session).await?;
        }
        // The dependencies that a start has included follow the job that the user has named.
        let shown = if self.is_single { self.documents.len().min(1) } else { self.documents.len() };
        self.session.out.print_items(&self.documents[..shown], self.is_single)?;
        if self.all_accepted() { Ok(()) } else { Err(Failure::jobs_not_changed(self.rejected)) }
    }
}
