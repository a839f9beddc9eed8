//! `covey report advise`: suggests limits for each job, based on the usage history of its tasks on all nodes.

use std::collections::{BTreeMap, BTreeSet};

use agent_control::{errors::invalid, survey::reports::SNAPSHOT_TIMEOUT};
use agent_core::{explain::documents, node::NodeCore};
use agent_member::{cell::Cell, handles::node_handle::NodeHandle};
use api::documents::{
    Coverage,
    advice::{Advice, JobAdvice, LimitAdvice, Verdict},
};
use estimate::{
    JobProfile,
    advice::{self, AdviceOptions},
};
use host::clock;
use ledger::JobRecord;
use model::{
    error::Refusal,
    ids::JobKey,
    job::quantity::{format_bytes, format_cpu},
    resources::{CPU, MEMORY},
    sizing::RequestRange,
};
use serde_json::{Value, json};
use wire::peer_request::{PeerResponse, ask};

use crate::request::connection::PeerAnswer;

/// Handles another node's query for the usage history of this node's jobs, or of one job.
pub(crate) async fn answer_history(node: &NodeHandle, only: Option<JobKey>) -> PeerAnswer {
    let one = |(job, history): (JobKey, JobProfile)| (job.to_string(), json!(history));
    Ok(PeerResponse::History { jobs: local_profiles(node, only).await?.into_iter().map(one).collect() })
}

async fn local_profiles(
    node: &NodeHandle,
    only: Option<JobKey>,
) -> Result<BTreeMap<JobKey, JobProfile>, Refusal> {
    let of = move |core: &NodeCore| core.job_profiles(only.as_ref());
    node.read(of).await.ok_or_else(|| invalid("the agent is shutting down"))
}

/// Collects the usage history from all nodes, and computes the advice for a client.
pub(crate) async fn advise(
    cell: &Cell,
    node: &NodeHandle,
    only: Option<JobKey>,
    wish: AdviceOptions,
) -> Result<Advice, Refusal> {
    let ledger = cell.state();
    let placer = cell.placer();
    let mut stale = placer != Some(cell.me());
    let (mut asked, missing) = cell.ask_members(&ask::History { job: only.clone() }, SNAPSHOT_TIMEOUT);
    let mut missing = BTreeSet::from_iter(missing);
    let mut jobs = local_profiles(node, only.clone()).await?;
    while let Some((node, answer)) = asked.next().await {
        match answer {
            Ok(more) => {
                stale &= placer != Some(node);
                merge(&mut jobs, more);
            }
            Err(_) => drop(missing.insert(cell.name(node))),
        }
    }
    let now = clock::now();
    let stands = ledger.jobs.iter().filter(|(_, record)| !record.stopped && record.run.is_none());
    let items: Vec<JobAdvice> = stands
        .filter(|(job, _)| only.as_ref().is_none_or(|only| *job == only))
        .filter_map(|(job, record)| advise_job(job, record, jobs.get(job), wish, now.wall_ms))
        .collect();
    let coverage = Coverage { stale, missing: missing.into_iter().collect(), ..Coverage::default() };
    let list = documents::list(now.wall_ms, coverage, items);
    Ok(Advice { list, risk: wish.max_risk, enough_s: wish.min_history_ms / 1000 })
}

fn merge(jobs: &mut BTreeMap<JobKey, JobProfile>, more: BTreeMap<String, Value>) {
    for (name, history) in more {
        let Some((owner, job)) = name.split_once('/') else { continue };
        let Ok(history) = serde_json::from_value::<JobProfile>(history) else { continue };
        jobs.entry(JobKey { owner: owner.into(), name: job.into() }).or_default().merge(&history);
    }
}

/// Computes the advice for one job. Returns `None` if its document cannot be parsed, which can happen if a
/// newer version of covey admitted it.
fn advise_job(
    key: &JobKey,
    record: &JobRecord,
    history: Option<&JobProfile>,
    wish: AdviceOptions,
    now_ms: u64,
) -> Option<JobAdvice> {
    let job = record.job().ok()?;
    let limit = &job.task.request;
    let none = JobProfile::default();
    let found = advice::advise(history.unwrap_or(&none), limit, wish, now_ms);
    let cpu = resource(&found.cpu, job.task.automatic.cpu, format_cpu);
    let memory = resource(&found.memory, job.task.automatic.memory, format_bytes);
    // An index with its own limits keeps them.
    let same = |name: &str| {
        let all = (0..record.count())
            .filter(|index| !record.finished.contains_key(index) && !record.nodes.is_inactive(*index));
        all.filter(|index| job.template(*index).request.get(name) == limit.get(name)).count() as i64
    };
    let saved = |of: &LimitAdvice, name: &str| (of.limit as i64 - of.advised as i64) * same(name);
    Some(JobAdvice {
        job: key.name.clone(),
        owner: key.owner.clone(),
        band: job.band.into(),
        version: record.version.number,
        count: record.last_count(),
        advice: verdict(found.verdict, &cpu, &memory).into(),
        measured_s: found.observed_ms / 1000,
        confidence: found.confidence(),
        kills: found.kills,
        saved: [(CPU.to_owned(), saved(&cpu, CPU)), (MEMORY.to_owned(), saved(&memory, MEMORY))].into(),
        cpu,
        memory,
    })
}

fn verdict(found: advice::AdviceVerdict, cpu: &LimitAdvice, memory: &LimitAdvice) -> Verdict {
    if cpu.automatic && memory.automatic {
        return Verdict::Automatic;
    }
    if found == advice::AdviceVerdict::NotEnoughHistory {
        return Verdict::NotEnoughHistory;
    }
    let lowers = cpu.advised < cpu.limit || memory.advised < memory.limit;
    let raises = cpu.advised > cpu.limit || memory.advised > memory.limit;
    match (lowers, raises) {
        (false, false) => Verdict::Keep,
        (true, false) => Verdict::Lower,
        (false, true) => Verdict::Raise,
        (true, true) => Verdict::Change,
    }
}

fn resource(
    of: &advice::LimitAdvice,
    automatic: Option<RequestRange>,
    written: fn(u64) -> String,
) -> LimitAdvice {
    if let Some(range) = automatic {
        let limit = range.max.unwrap_or(0);
        return LimitAdvice {
            automatic: true,
            limit,
            advised: limit,
            used: of.used,
            ..LimitAdvice::default()
        };
    }
    LimitAdvice {
        automatic: false,
        limit: of.limit,
        advised: of.advised,
        used: of.used,
        risk_now: of.current_risk,
        risk: of.advised_risk,
        set: (of.advised != of.limit).then(|| written(of.advised)),
    }
}
