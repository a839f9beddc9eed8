//! The handlers of [`calls::ExplainCall`].

use api::{
    MoreOf, WhatIfCall, calls,
    documents::{Single, why::WhyJob},
};
use estimate::advice::AdviceOptions;
use model::error::Refusal;
use placement::why;

use crate::server::{
    Context, advise,
    change::NewJobs,
    compute::{Question, time_limit},
    doctor,
    encoded::Encoded,
    gather,
    handler::{Client, DirectHandler, Responded},
    locate::existing,
    reach,
    read::{self, Query, ReadHandler, list, no_such_task},
};

impl ReadHandler for calls::ExplainJob {
    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let job = cx.key(&self.job);
        let question = Question::of(cx);
        Query::from_state(move |core| {
            let rows = core.job_tasks(&job);
            let cell = read::forecast(core);
            Box::new(move |seen, coverage| question.why_job(&job, &cell?, &rows, seen, coverage))
        })
        .in_own_thread()
    }

    async fn receive(self, cx: Context<'_>) -> Result<Encoded<Self::Response>, Refusal> {
        let job = cx.key(&self.job);
        let response = gather::read(&cx, self).await?;
        let tasks = response.decode()?.list.items;
        let names = reach::problems(cx.services, &job, cx.stamp.principal.owner(), &tasks).await;
        response.map(|why| WhyJob { names, ..why })
    }
}

impl ReadHandler for calls::ExplainTask {
    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let job = cx.key(&self.job);
        let question = Question::of(cx);
        Query::from_state(move |core| {
            let mut rows = core.job_tasks(&job);
            rows.retain(|row| row.key.index == self.index);
            let cell = read::forecast(core);
            Box::new(move |seen, coverage| {
                let why = question.why_each(&job, &cell?, &rows, false).into_iter().next();
                let document = why.ok_or_else(|| no_such_task(&seen.ledger, &job, self.index))?;
                Ok(Single { coverage, document })
            })
        })
        .in_own_thread()
    }
}

impl ReadHandler for calls::ListFits {
    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::computed(|cell, seen, coverage| Ok(list(seen, coverage, why::fits(&cell.view))))
    }
}

impl ReadHandler for calls::ListProblems {
    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_survey(|view| Ok(view.survey.problems(view.may_read)))
    }
}

impl ReadHandler for calls::Predict {
    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let question = Question::of(cx);
        Query::computed(move |cell, seen, coverage| {
            Ok(Single { coverage, document: question.whatif(&self.change, cell, seen, &time_limit())? })
        })
    }

    async fn receive(mut self, mut cx: Context<'_>) -> Result<Encoded<Self::Response>, Refusal> {
        if let WhatIfCall::Run { documents, owner } = &mut self.change {
            let jobs = NewJobs {
                documents: documents.iter_mut().collect(),
                owner: owner.as_ref(),
                keep_images: false,
            };
            jobs.prepare(&mut cx).await?;
        }
        gather::read(&cx, self).await
    }
}

impl ReadHandler for calls::PredictMore {
    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let question = Question::of(cx);
        Query::computed(move |cell, _, coverage| {
            Ok(Single { coverage, document: question.more(&self.of, cell, &time_limit())? })
        })
    }

    async fn receive(mut self, mut cx: Context<'_>) -> Result<Encoded<Self::Response>, Refusal> {
        if let MoreOf::New { document, owner } = &mut self.of {
            let jobs = NewJobs { documents: vec![document], owner: owner.as_ref(), keep_images: false };
            jobs.prepare(&mut cx).await?;
        }
        gather::read(&cx, self).await
    }
}

impl DirectHandler for calls::Advise {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        let options = AdviceOptions { max_risk: self.risk.clamp(0.0, 1.0), min_history_ms: self.enough_ms };
        Ok(advise::advise(cx.services, existing(cx, self.job).await?, options).await?)
    }
}

impl DirectHandler for calls::Diagnose {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        Ok(doctor::doctor(cx.services).await)
    }
}
