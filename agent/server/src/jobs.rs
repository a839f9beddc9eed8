//! Requests that list, submit, change and watch jobs, and that set their secrets and variables.

mod defaults;
pub(crate) mod forecast;
mod image_checks;
mod image_volumes;
mod lifecycle;
pub(crate) mod locate;
pub(crate) mod route_secrets;
mod secrets;
pub(crate) mod sources;
pub(crate) mod start;
pub(crate) mod submit;
mod watch;

use agent_core::{
    explain::{doctor::list_domains, documents},
    network::{domains::Domains, services::ServiceList},
};
use agent_images::Images;
use api::{
    calls,
    documents::{
        Coverage,
        change::{StartedAll, SubmittedAll},
        diff::Diff,
        job::JobDetails,
    },
};
use host::clock;
use ledger::Command;
use model::{
    error::{ErrorCode, Refusal},
    ids::JobKey,
};
use tokio::task::spawn_blocking;

use self::{forecast::Question, submit::NewJobs};
use crate::request::{
    authorization,
    change::{self, ChangeHandler},
    connection::{Answered, Decided, Out, Stopped},
    context::{self, Context},
    encoded::Encoded,
    gather,
    handler::{Client, DirectHandler, Responded, StreamHandler},
    read::{self, Query, ReadHandler, list, record, status_unavailable},
    sink::Sink,
};
use crate::storage::images::store::MAX_PROGRESS_INTERVAL;

impl ReadHandler for calls::ListJobs {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let principal = cx.stamp.principal.clone();
        Query::from_state(move |core| {
            let mut jobs = core.jobs();
            Box::new(move |seen, coverage| {
                for job in &mut jobs {
                    let key = JobKey { owner: job.owner.clone(), name: job.name.clone() };
                    if !seen.ledger.may_read_job(&principal, &key) {
                        job.hide_private();
                    }
                }
                Ok(list(seen, coverage, jobs))
            })
        })
    }
}

impl ReadHandler for calls::FindJobs {
    type State = ();

    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_survey(move |view| {
            let mut found = view.survey.find_jobs(view.core, &self.filter);
            found.items = found.items.into_iter().map(|line| line.for_reader(view.may_read)).collect();
            Ok(found)
        })
    }
}

impl ReadHandler for calls::ShowJob {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let job = cx.key(&self.job);
        Query::from_state(|core| read::whole_job(core, job))
    }

    async fn receive(self, cx: Context<'_>, _: &()) -> Result<Encoded<Self::Response>, Refusal> {
        let key = cx.key(&self.job);
        let job = gather::read(&cx, self).await?;
        authorization::visible_job(&cx.ledger(), &cx.stamp.principal, &key, job)
    }
}

impl ReadHandler for calls::SummarizeJob {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let job = cx.key(&self.job);
        Query::from_survey(move |view| {
            record(&view.seen.ledger, &job)?;
            view.survey
                .job(view.core, view.seen, &job, self.index, view.may_read)
                .ok_or_else(|| status_unavailable(&job))
        })
    }
}

impl ReadHandler for calls::ListVersions {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let job = cx.key(&self.job);
        Query::from_ledger(move |seen, coverage| {
            let versions = documents::history(record(&seen.ledger, &job)?, &seen.ledger.roster);
            Ok(list(seen, coverage, versions))
        })
    }
}

impl ReadHandler for calls::DiffJobs {
    type State = Images;

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let question = Question::new(cx).before_builds(&self.builds);
        let identity = cx.identity.clone();
        Query::computed(move |cell, _, _| question.diff(&self, cell, &identity))
    }

    async fn receive(
        mut self,
        mut cx: Context<'_>,
        images: &Images,
    ) -> Result<Encoded<Self::Response>, Refusal> {
        let jobs = NewJobs {
            left_out: &[],
            documents: self.documents.iter_mut().collect(),
            owner: self.owner.as_ref(),
            keep_images: self.keep_images,
        };
        let notes = jobs.prepare_before_builds(&mut cx, images, &self.builds).await?;
        let response = gather::read(&cx, self).await?;
        if notes.is_empty() {
            return Ok(response);
        }
        response.map(|diff| Diff { notes, ..diff })
    }
}

impl StreamHandler<JobDetails> for calls::Watch {
    type State = ();

    async fn stream(
        self,
        cx: &Context<'_>,
        _: &(),
        out: &mut Sink<'_, Self::Response, JobDetails>,
    ) -> Answered {
        watch::watch(cx, &cx.key(&self.job), out).await
    }

    async fn serve_as_placer(
        self,
        cx: &Context<'_>,
        out: &mut Sink<'_, Self::Response, JobDetails>,
    ) -> Answered {
        let mut watching = watch::Watching::new(cx, &cx.key(&self.job));
        loop {
            let document = watching.next(cx.surveyor).await?;
            let settled = watch::settled(&document);
            out.relay(document).await?;
            if settled {
                return Ok(());
            }
        }
    }
}

impl ChangeHandler for calls::RunAll {
    type State = Images;

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let owner = context::owner_of(&cx.stamp, self.owner.as_ref())?;
        let with_new_variables = self.release.as_ref().filter(|it| !it.replaced_variables.is_empty());
        let stack = with_new_variables.map(|it| JobKey { owner: owner.clone(), name: it.stack.clone() });
        let mut done = submit::run_all(cx, self, owner).await?;
        if let Some(stack) = stack {
            done.notes.extend(sources::retry::failed_commits(cx, &stack).await?);
        }
        Ok(done)
    }

    async fn receive(
        mut self,
        mut cx: Context<'_>,
        images: &Images,
        out: &mut Out,
    ) -> Result<Encoded<Self::Response>, Stopped> {
        let jobs = NewJobs {
            left_out: &self.left_out,
            documents: self.jobs.iter_mut().map(|job| &mut job.document).collect(),
            owner: self.owner.as_ref(),
            keep_images: self.keep_images,
        };
        let preparing = Box::pin(jobs.prepare(&mut cx, images));
        let notes = out.during("looking up the images", MAX_PROGRESS_INTERVAL, preparing).await??;
        let response = change::submit(cx, self).await?;
        if notes.is_empty() {
            return Ok(response);
        }
        Ok(response
            .map(|submitted| SubmittedAll { notes: [submitted.notes, notes].concat(), ..submitted })?)
    }
}

impl ChangeHandler for calls::Stop {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let job = cx.key(&self.job);
        let command = match self.index {
            None if self.prune => Command::Prune { job: job.clone() },
            index => Command::Stop { job: job.clone(), index },
        };
        lifecycle::commit_change(
            cx,
            command,
            job,
            "stopped",
            &lifecycle::describe_action("stopped", self.index),
        )
        .await
    }
}

impl ChangeHandler for calls::StartAll {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let owner = context::owner_of(&cx.stamp, self.owner.as_ref())?;
        let keys: Vec<JobKey> =
            self.names.iter().map(|name| JobKey { owner: owner.clone(), name: name.clone() }).collect();
        Ok(StartedAll { items: start::jobs(cx, &keys, true).await? })
    }
}

impl ChangeHandler for calls::Restart {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let job = cx.key(&self.job);
        let command = Command::Restart { job: job.clone(), index: self.index };
        lifecycle::commit_change(
            cx,
            command,
            job,
            "restarted",
            &lifecycle::describe_action("restarted", self.index),
        )
        .await
    }
}

impl ChangeHandler for calls::DeleteJob {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let job = cx.key(&self.job);
        lifecycle::commit_change(cx, Command::Delete { job: job.clone() }, job, "deleted", "deleted it").await
    }
}

// Lists the domains of jobs from this node's ledger.

impl DirectHandler for calls::ListDomains {
    type State = ();

    async fn respond(self, cx: &Context<'_>, _: &(), _: Client<'_>) -> Responded<Self> {
        cx.cell.catch_up().await;
        let ledger = cx.cell.state();
        let authority = cx.identity.identity().cell;
        let reader = cx.stamp.principal.clone();
        let now_ms = clock::now().wall_ms;
        // This parses job documents, so it runs on a blocking thread.
        let items = spawn_blocking(move || {
            // The service list only tells whether the proxy is ready, which this response does not include.
            let domains = Domains::of(&ledger, &ServiceList::default(), authority);
            list_domains(&domains, now_ms, |job| ledger.may_read_job(&reader, job))
        });
        let items = items.await.map_err(|error| Refusal::new(ErrorCode::Internal, error, None))?;
        let stale = !cx.cell.placer().is_some_and(|placer| cx.cell.peers.is_alive(placer));
        Ok(documents::list(now_ms, Coverage { stale, ..Coverage::default() }, items))
    }
}
