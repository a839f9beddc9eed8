//! Checks a removal, and selects the volumes that go with it.

use std::collections::BTreeSet;

use api::{
    calls,
    documents::{List, change::Changed, operations::RemovalPlan, stack::StackChanged, volumes::Volumes},
    stacks::remove::all_volumes,
};
use ledger::{
    operations::{NewOperation, TaskVolumes, Work},
    stacks::StackKey,
};
use model::{error::Refusal, ids::JobKey, volume::VolumeKey};

use super::{begin, record_for_jobs, with_kept_volumes};
use crate::{
    jobs::sources::{check_access, external_volumes},
    request::{
        change::ChangeHandler,
        connection::Decided,
        context::{Context, owner_of},
        gather,
        handler::{Client, DirectHandler, Responded},
    },
};

/// The jobs that a call names.
struct Selection {
    owner: String,
    stack: Option<StackKey>,
    jobs: BTreeSet<JobKey>,
}

/// The volumes of a [`Selection`].
#[derive(Default)]
struct Data {
    deleted: Vec<Volumes>,
    /// All volumes of the tasks in `deleted`, including those that stay.
    listed: Vec<TaskVolumes>,
    /// The names of the volumes that a Compose file calls `external`.
    external: BTreeSet<String>,
    notes: Vec<String>,
}

impl Selection {
    fn new(
        cx: &Context<'_>,
        owner: Option<&String>,
        stack: Option<&String>,
        names: &[String],
    ) -> Result<Selection, Refusal> {
        let owner = owner_of(&cx.stamp, owner)?;
        let ledger = cx.ledger();
        let key = |name: &String| JobKey { owner: owner.clone(), name: name.clone() };
        let stack = stack.map(key);
        let mut jobs: BTreeSet<JobKey> = names.iter().map(key).collect();
        jobs.iter().try_for_each(|job| ledger.check_stack_job(&cx.stamp.principal, job))?;
        if let Some(stack) = &stack {
            check_access(&ledger, &cx.stamp.principal, stack)?;
            ledger.check_not_followed(stack)?;
            jobs.extend(ledger.jobs_of_stack(stack).map(|(job, _)| job.clone()));
        }
        Ok(Selection { owner, stack, jobs })
    }

    /// Lists the volumes. They can outlive the jobs of their stack.
    ///
    /// # Errors
    /// Fails if a node with some of the data does not respond.
    async fn data(&self, cx: &Context<'_>) -> Result<Data, Refusal> {
        let mut data = Data::default();
        let ledger = cx.ledger();
        let of_jobs =
            self.jobs.iter().filter_map(|job| Some(job.sibling(ledger.jobs.get(job)?.stored().stack()?)));
        for stack in of_jobs.chain(self.stack.clone()).collect::<BTreeSet<StackKey>>() {
            data.external.extend(external_volumes(cx, &stack).await?);
        }
        for mut item in all_volumes(gather::read(cx, calls::ListVolumes {}).await?.decode()?)? {
            let key = key_of(&item);
            let came_from = |job: &JobKey| {
                item.set_aside_from
                    .as_ref()
                    .and_then(|from| from.split_once('/'))
                    .is_some_and(|(name, _)| name == job.name)
            };
            let is_old_copy = key.job.owner == self.owner && self.jobs.iter().any(came_from);
            let is_of_stack =
                self.stack.as_ref().is_some_and(|stack| item.stack.as_ref() == Some(&stack.name));
            if key.job.owner != self.owner || !is_of_stack && !self.jobs.contains(&key.job) {
                let note = format!(
                    "the old data in {key} stays, because it was set aside; `covey volume rm {key}` deletes it"
                );
                data.notes.extend(is_old_copy.then_some(note));
                continue;
            }
            let names = item.volumes.names.clone();
            let has_only_own = item.volumes.names.is_disjoint(&data.external);
            for name in item.volumes.names.extract_if(.., |name| data.external.contains(name)) {
                data.notes.push(format!(
                    "the volume {name} of {key} stays, because it is external; `covey volume rm {key}/{name}` deletes it"
                ));
            }
            if item.volumes.names.is_empty() {
                continue;
            }
            let out_of_reach =
                format!("the volumes of {key} cannot be deleted while {} does not answer", item.node);
            if item.is_absent_cache() {
                data.notes.push(out_of_reach);
            } else if item.is_out_of_reach(has_only_own) {
                let hint = "repeat the command when the node is back, or keep the volumes";
                return Err(Refusal::unreachable(out_of_reach, hint));
            } else {
                data.listed.push(TaskVolumes { key, names });
                data.deleted.push(item);
            }
        }
        Ok(data)
    }
}

fn key_of(item: &Volumes) -> VolumeKey {
    let job = JobKey { owner: item.volumes.owner.clone(), name: item.volumes.job.clone() };
    VolumeKey { job, index: item.volumes.index }
}

impl DirectHandler for calls::PlanRemoval {
    type State = ();

    async fn respond(self, cx: &Context<'_>, _: &(), _: Client<'_>) -> Responded<Self> {
        cx.cell.catch_up().await;
        let selection = Selection::new(cx, self.owner.as_ref(), self.stack.as_ref(), &self.names)?;
        let Data { deleted, notes, .. } = Box::pin(selection.data(cx)).await?;
        Ok(RemovalPlan { list: List { items: deleted, ..List::default() }, notes })
    }
}

impl ChangeHandler for calls::RemoveJobs {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let selection = Selection::new(cx, self.owner.as_ref(), self.stack.as_ref(), &self.names)?;
        let data = if self.volumes { Box::pin(selection.data(cx)).await? } else { Data::default() };
        let before = cx.ledger();
        let is_under_way =
            selection.stack.as_ref().is_some_and(|it| before.operations_on_stack(it).next().is_some());
        let has_nothing = selection.jobs.is_empty() && data.deleted.is_empty() && data.notes.is_empty();
        // A repeated request may find nothing left.
        if has_nothing && !is_under_way && before.previous_answer(&cx.stamp).is_none() {
            let name = selection.stack.map(|stack| stack.to_string()).unwrap_or_default();
            return Err(Refusal::not_found(
                format!("there is no stack {name}"),
                "`covey stack ls` lists them",
            )
            .into());
        }
        let work = match self.volumes {
            true => Work::RemoveWithVolumes { volumes: data.listed, kept: data.external },
            false => Work::Remove,
        };
        let describe = |job: &JobKey| {
            let changed = with_kept_volumes(&before, job, true);
            Changed { keeps_volumes: changed.keeps_volumes && !self.volumes, ..changed }
        };
        let jobs: Vec<Changed> = selection.jobs.iter().map(describe).collect();
        let names = self.names.iter().cloned().collect();
        let id =
            begin(cx, NewOperation { owner: selection.owner, stack: self.stack.clone(), jobs: names, work })
                .await?;
        record_for_jobs(cx, &jobs, "deleted", "removed it");
        Ok(StackChanged { jobs, notes: data.notes, operation: Some(id), ..StackChanged::default() })
    }
}
