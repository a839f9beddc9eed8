//! The handlers of [`calls::JobsCall`].

use agent_core::explain::documents;
use api::{
    calls,
    documents::{
        change::{Submitted, SubmittedAll},
        job::JobDetails,
    },
};
use ledger::Command;
use model::error::Refusal;

use crate::server::{
    Answered, Context, Decided, Out, Stopped, access,
    change::{self, ChangeHandler, NewJobs},
    compute::Question,
    encoded::Encoded,
    gather,
    handler::StreamHandler,
    read::{self, Query, ReadHandler, list, record, status_unavailable},
    registries,
    sink::Sink,
    watch,
};

impl ReadHandler for calls::ListJobs {
    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_state(|core| {
            let jobs = core.jobs();
            Box::new(move |seen, coverage| Ok(list(seen, coverage, jobs)))
        })
    }
}

impl ReadHandler for calls::FindJobs {
    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_survey(move |view| Ok(view.survey.find_jobs(view.core, &self.filter)))
    }
}

impl ReadHandler for calls::ShowJob {
    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let job = cx.key(&self.job);
        Query::from_state(|core| read::whole_job(core, job))
    }

    async fn receive(self, cx: Context<'_>) -> Result<Encoded<Self::Response>, Refusal> {
        let owner = cx.key(&self.job).owner;
        let job = gather::read(&cx, self).await?;
        access::visible_job(&cx.ledger(), &cx.stamp.principal, &owner, job)
    }
}

impl ReadHandler for calls::SummarizeJob {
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
    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let job = cx.key(&self.job);
        Query::from_ledger(move |seen, coverage| {
            let versions = documents::history(record(&seen.ledger, &job)?, &seen.ledger.roster);
            Ok(list(seen, coverage, versions))
        })
    }
}

impl ReadHandler for calls::DiffJobs {
    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let question = Question::of(cx);
        Query::computed(move |cell, _, _| question.diff(&self, cell))
    }

    async fn receive(mut self, mut cx: Context<'_>) -> Result<Encoded<Self::Response>, Refusal> {
        let jobs = NewJobs {
            documents: self.documents.iter_mut().collect(),
            owner: self.owner.as_ref(),
            keep_images: self.keep_images,
        };
        jobs.prepare(&mut cx).await?;
        gather::read(&cx, self).await
    }
}

impl StreamHandler<JobDetails> for calls::Watch {
    async fn stream(self, cx: &Context<'_>, out: &mut Sink<'_, Self::Response, JobDetails>) -> Answered {
        watch::watch(cx, &cx.key(&self.job), out).await
    }

    async fn as_placer(self, cx: &Context<'_>, out: &mut Sink<'_, Self::Response, JobDetails>) -> Answered {
        let mut watching = watch::Watching::new(cx, &cx.key(&self.job));
        loop {
            let document = watching.next(cx.services).await?;
            let settled = watch::settled(&document);
            out.relay(document).await?;
            if settled {
                return Ok(());
            }
        }
    }
}

impl ChangeHandler for calls::Run {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        change::run(cx, self).await
    }

    async fn receive(mut self, mut cx: Context<'_>, _: &mut Out) -> Result<Encoded<Self::Response>, Stopped> {
        if self.keep_images {
            // `prepare` checks only the names that it resolves, but nodes may pull the others too.
            registries::check_job(&cx, &self.document).await?;
        }
        let jobs = NewJobs {
            documents: vec![&mut self.document],
            owner: self.owner.as_ref(),
            keep_images: self.keep_images,
        };
        let notes = jobs.prepare(&mut cx).await?;
        let response = change::submit(cx, self).await?;
        if notes.is_empty() {
            return Ok(response);
        }
        Ok(response.map(|submitted| Submitted { notes, ..submitted })?)
    }
}

impl ChangeHandler for calls::RunAll {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let owner = change::owner_of(&cx.stamp, self.owner.as_ref())?;
        change::run_all(cx, &self.jobs, owner, self.again, self.force).await
    }

    async fn receive(mut self, mut cx: Context<'_>, _: &mut Out) -> Result<Encoded<Self::Response>, Stopped> {
        let jobs = NewJobs {
            documents: self.jobs.iter_mut().map(|job| &mut job.document).collect(),
            owner: self.owner.as_ref(),
            keep_images: false,
        };
        let notes = jobs.prepare(&mut cx).await?;
        let response = change::submit(cx, self).await?;
        if notes.is_empty() {
            return Ok(response);
        }
        Ok(response.map(|submitted| SubmittedAll { notes, ..submitted })?)
    }
}

impl ChangeHandler for calls::Stop {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let job = cx.key(&self.job);
        let command = Command::Stop { job: job.clone(), index: self.index };
        change::change(cx, command, job, "stopped", &change::describe_action("stopped", self.index)).await
    }
}

impl ChangeHandler for calls::Restart {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let job = cx.key(&self.job);
        let command = Command::Restart { job: job.clone(), index: self.index };
        change::change(cx, command, job, "restarted", &change::describe_action("restarted", self.index)).await
    }
}

impl ChangeHandler for calls::Scale {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        change::scale(cx, cx.key(&self.job), self.count, self.read).await
    }
}

impl ChangeHandler for calls::DeleteJob {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let job = cx.key(&self.job);
        change::change(cx, Command::Delete { job: job.clone() }, job, "deleted", "deleted it").await
    }
}

impl ChangeHandler for calls::Trigger {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        change::trigger(cx, cx.key(&self.job)).await
    }
}

impl ChangeHandler for calls::ControlUpdate {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        change::update(cx, cx.key(&self.job), self.verb).await
    }
}
