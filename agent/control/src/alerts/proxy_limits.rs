//! Collects the proxies' counters for the gates of updates and for alert rules.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use agent_core::{
    monitoring::{alerts::proxy_rules::ProxyRules, metrics::proxy_limits::ProxyMeter},
    place::PlacerCore,
};
use agent_member::handles::placer_handle::PlacerMsg;
use futures_util::future::join_all;
use host::{clock, ticks::tick};
use ledger::Update;
use model::{
    ids::{JobKey, Uid},
    job::update::ProxyGate,
};
use placement::view::ProxyVerdict;
use tokio::time::Instant;
use wire::observe::traffic::CellTraffic;

use super::Alerts;

const READ_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of jobs whose counters are requested at the same time.
const MAX_AT_ONCE: usize = 8;
/// After this time, the remaining jobs wait for the next round, so that a slow node does not delay other alerts.
const RULES_BUDGET: Duration = Duration::from_millis(500);

/// An update that the proxy's metrics judge.
struct Gated {
    job: JobKey,
    uid: Uid,
    update: Update,
    gate: ProxyGate,
}

struct Judged {
    meter: ProxyMeter,
    verdict: ProxyVerdict,
}

/// Judges updates while this node is the placer. No timer runs while no update has such a gate.
pub(crate) async fn run_gates(alerts: Arc<Alerts>) {
    let mut changed = alerts.placer.changed();
    let mut judged: BTreeMap<Uid, Judged> = BTreeMap::new();
    loop {
        changed.mark_unchanged();
        let Some(gated) = alerts.placer.read(gated_updates).await else { return };
        if gated.is_empty() && judged.is_empty() {
            if changed.changed().await.is_err() {
                return;
            }
        } else {
            judged = judge(&alerts, &gated, judged).await;
            let verdicts = judged.iter().map(|(uid, one)| (*uid, one.verdict.clone())).collect();
            if alerts.placer.inbox.send(PlacerMsg::ProxyGates(verdicts)).is_err() {
                return;
            }
        }
        tick(READ_INTERVAL).await;
    }
}

fn gated_updates(core: &PlacerCore) -> Vec<Gated> {
    let Some((intent, _)) = core.view() else { return Vec::new() };
    let gated = intent.jobs.values().filter_map(|wanted| {
        let gate = wanted.proxy_gate()?.clone();
        let update = wanted.record.open_update()?.clone();
        Some(Gated { job: wanted.key.clone(), uid: wanted.uid(), update, gate })
    });
    gated.collect()
}

async fn judge(alerts: &Alerts, gated: &[Gated], mut before: BTreeMap<Uid, Judged>) -> BTreeMap<Uid, Judged> {
    let mut judged = BTreeMap::new();
    for batch in gated.chunks(MAX_AT_ONCE) {
        let jobs: Vec<JobKey> = batch.iter().map(|one| one.job.clone()).collect();
        let counters = collect(alerts, &jobs).await;
        for (Gated { uid, update, gate, .. }, traffic) in batch.iter().zip(counters) {
            let mut meter = match before.remove(uid) {
                Some(known) if known.verdict.applies_to(update) && known.meter.gate() == gate => known.meter,
                _ => ProxyMeter::new(gate.clone(), Some(update.to.number)),
            };
            let report = meter.read(&traffic, clock::now().mono_ms);
            let verdict = ProxyVerdict { update: update.id, stage: update.stage, seq: update.seq, report };
            judged.insert(*uid, Judged { meter, verdict });
        }
    }
    judged
}

/// Gives the rules the current counters of their jobs.
pub(super) async fn read_rules(alerts: &Alerts, rules: &mut ProxyRules) {
    let begun = Instant::now();
    let jobs = rules.jobs();
    for batch in jobs.chunks(MAX_AT_ONCE) {
        let counters = collect(alerts, batch).await;
        for (job, traffic) in batch.iter().zip(counters) {
            rules.read(job, &traffic, clock::now().mono_ms);
        }
        if begun.elapsed() > RULES_BUDGET {
            return;
        }
    }
}

async fn collect(alerts: &Alerts, jobs: &[JobKey]) -> Vec<CellTraffic> {
    let requests: Vec<_> = jobs.iter().map(|job| alerts.scraper.proxy.of_cell(&alerts.cell, job)).collect();
    join_all(requests).await
}
