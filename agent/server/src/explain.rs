//! Requests that explain or predict: `covey why`, `whatif`, `advise` and `doctor`.

pub(crate) mod advise;
pub mod offline;
mod reachability;

use agent_control::doctor::{self, Examiner};
use agent_core::explain::mirrors;
use agent_images::Images;
use agent_member::handles::node_handle::NodeHandle;
use api::{
    MoreOf, WhatIfCall, calls,
    documents::{
        Single,
        why::{Why, WhyJob},
    },
};
use estimate::advice::AdviceOptions;
use jobtext::words::{changes_job, reword_job, reword_problem, reword_task};
use model::{error::Refusal, ids::JobKey, problem::Problem};
use placement::why;

use crate::{
    jobs::{
        forecast::{Question, time_limit},
        locate::existing,
        sources::words::service_of,
        submit::NewJobs,
    },
    request::{
        context::Context,
        encoded::Encoded,
        gather,
        handler::{Client, DirectHandler, Responded},
        read::{self, Query, ReadHandler, list, no_such_task},
    },
};

/// How many problems in a list get Compose terms. Each one needs a conversion of its stack.
const MAX_REWORDED_PROBLEMS: usize = 10;

impl ReadHandler for calls::ExplainJob {
    type State = Examiner;

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let job = cx.key(&self.job);
        let question = Question::new(cx);
        Query::from_state(move |core| {
            let rows = core.job_tasks(&job);
            let cell = read::forecast(core);
            let mirrors = mirrors::of_job(core, &job);
            let scaling = core.scaling_status(&job);
            Box::new(move |seen, coverage| {
                let cell = cell?;
                let mut why = question.why_job(&job, &cell, &rows, seen, coverage)?;
                let may_read = seen.ledger.may_read_job(&question.stamp.principal, &job);
                if !may_read {
                    why.diagnoses.clear();
                    why.list.items.iter_mut().for_each(Why::hide_failure);
                }
                let names =
                    reachability::missing_public_node(&cell, &job).filter(|_| may_read).map(|it| vec![it]);
                Ok(WhyJob { scaling: scaling.filter(|_| may_read), mirrors, names, ..why })
            })
        })
        .in_own_thread()
    }

    async fn receive(self, cx: Context<'_>, examiner: &Examiner) -> Result<Encoded<Self::Response>, Refusal> {
        let job = cx.key(&self.job);
        let response = gather::read(&cx, self).await?;
        let explained = response.decode()?;
        let asker = cx.stamp.principal.owner();
        // Anybody may ask why a job is unreachable, but its domains are private.
        let may_read = cx.ledger().may_read_job(&cx.stamp.principal, &job);
        let mut names = reachability::problems(examiner, &job, asker, may_read, &explained).await;
        if may_read && let Some(names) = &mut names {
            // Without a public node, the state of the proxy does not matter.
            match &explained.names {
                Some(found) => names.extend(found.iter().cloned()),
                None => names.extend(reachability::route_problems(examiner, &job, asker).await),
            }
        }
        let mut why = WhyJob { names, ..explained };
        let version = why.diagnoses.first().map(|diagnosis| diagnosis.version);
        let has_advice = version.is_some()
            || why.list.items.iter().any(has_translation)
            || why.names.as_ref().is_some_and(|names| !names.is_empty());
        if has_advice && let Some(service) = Box::pin(service_of(&cx, &job, version)).await {
            reword_job(&mut why, &service, cx.stamp.principal.owner());
        }
        response.map(|_| why)
    }
}

impl ReadHandler for calls::ExplainTask {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let job = cx.key(&self.job);
        let question = Question::new(cx);
        Query::from_state(move |core| {
            let mut rows = core.job_tasks(&job);
            rows.retain(|row| row.key.index == self.index);
            let mirror = mirrors::of_task(core, &job, self.index);
            let cell = read::forecast(core);
            Box::new(move |seen, coverage| {
                let cell = cell?;
                let whys = question.why_each(&job, &cell, &rows, false);
                let diagnosis = question.diagnose(&job, &cell, &rows, &whys).pop();
                let why = whys.into_iter().next().map(|why| Why { diagnosis, mirror, ..why });
                let mut document = why.ok_or_else(|| no_such_task(&seen.ledger, &job, self.index))?;
                if !seen.ledger.may_read_job(&question.stamp.principal, &job) {
                    document.hide_failure();
                }
                Ok(Single { coverage, document })
            })
        })
        .in_own_thread()
    }

    async fn receive(self, cx: Context<'_>, _: &()) -> Result<Encoded<Self::Response>, Refusal> {
        let job = cx.key(&self.job);
        let response = gather::read(&cx, self).await?;
        let why: Why = response.decode_as()?;
        let version = why.diagnosis.as_ref().map(|diagnosis| diagnosis.version);
        if version.is_none() && !has_translation(&why) {
            return Ok(response);
        }
        let Some(service) = Box::pin(service_of(&cx, &job, version)).await else { return Ok(response) };
        response.map(|mut single| {
            reword_task(&mut single.document, &service, cx.stamp.principal.owner());
            single
        })
    }
}

impl ReadHandler for calls::ListFits {
    type State = ();

    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::computed(|cell, seen, coverage| Ok(list(seen, coverage, why::fits(&cell.view))))
    }
}

impl ReadHandler for calls::ListProblems {
    type State = ();

    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_survey(|view| Ok(view.survey.problems(view.may_read)))
    }

    async fn receive(self, cx: Context<'_>, _: &()) -> Result<Encoded<Self::Response>, Refusal> {
        let response = gather::read(&cx, self).await?;
        let mut problems = response.decode()?;
        let mut reworded = 0;
        for problem in problems.items.iter_mut().chain(&mut problems.notes) {
            if reworded < MAX_REWORDED_PROBLEMS
                && let Some(job) = job_to_reword(problem)
                && let Some(service) = Box::pin(service_of(&cx, &job, None)).await
            {
                reword_problem(problem, &service);
                reworded += 1;
            }
        }
        if reworded == 0 { Ok(response) } else { response.map(|_| problems) }
    }
}

fn has_translation(task: &Why) -> bool {
    !task.fixes.is_empty() || task.obstacles.iter().any(|obstacle| obstacle.key.is_some())
}

/// Returns the job of a problem whose fixes have a translation.
fn job_to_reword(problem: &Problem) -> Option<JobKey> {
    let job = JobKey { owner: problem.owner.clone()?, name: problem.job.clone()? };
    problem.fixes.iter().any(changes_job).then_some(job)
}

impl ReadHandler for calls::Predict {
    type State = Images;

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let question = Question::new(cx);
        Query::computed(move |cell, seen, coverage| {
            Ok(Single { coverage, document: question.whatif(&self.change, cell, seen, &time_limit())? })
        })
    }

    async fn receive(
        mut self,
        mut cx: Context<'_>,
        images: &Images,
    ) -> Result<Encoded<Self::Response>, Refusal> {
        if let WhatIfCall::Run { documents, owner } = &mut self.change {
            let jobs = NewJobs {
                left_out: &[],
                documents: documents.iter_mut().collect(),
                owner: owner.as_ref(),
                keep_images: false,
            };
            jobs.prepare(&mut cx, images).await?;
        }
        gather::read(&cx, self).await
    }
}

impl ReadHandler for calls::PredictMore {
    type State = Images;

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let question = Question::new(cx);
        Query::computed(move |cell, _, coverage| {
            Ok(Single { coverage, document: question.more(&self.of, cell, &time_limit())? })
        })
    }

    async fn receive(
        mut self,
        mut cx: Context<'_>,
        images: &Images,
    ) -> Result<Encoded<Self::Response>, Refusal> {
        if let MoreOf::New { document, owner } = &mut self.of {
            let jobs = NewJobs {
                left_out: &[],
                documents: vec![document],
                owner: owner.as_ref(),
                keep_images: false,
            };
            jobs.prepare(&mut cx, images).await?;
        }
        gather::read(&cx, self).await
    }
}

impl DirectHandler for calls::Advise {
    type State = NodeHandle;

    async fn respond(self, cx: &Context<'_>, node: &NodeHandle, _: Client<'_>) -> Responded<Self> {
        let options = AdviceOptions { max_risk: self.risk.clamp(0.0, 1.0), min_history_ms: self.enough_ms };
        Ok(advise::advise(cx.cell, node, existing(cx, self.job).await?, options).await?)
    }
}

impl DirectHandler for calls::Diagnose {
    type State = Examiner;

    async fn respond(self, cx: &Context<'_>, examiner: &Examiner, _: Client<'_>) -> Responded<Self> {
        Ok(doctor::examine_cell(examiner, &cx.stamp.principal).await)
    }
}
