//! Scrapes the metrics of tasks that set the `metrics` key. `agent_core::monitoring::metrics::scraped` decides what is retained.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_core::{
    event::RunId,
    eviction::snapshot::MetricsSource,
    monitoring::{
        alerts::observe::Figures,
        metrics::{
            load::LoadMeter,
            scraped::{Scraped, select},
        },
    },
};
use agent_member::cell::Cell;
use api::observe::monitoring::TaskMetrics;
use host::{
    budget::{Payer, compute},
    clock,
    lanes::Lanes,
    sync::locked,
    ticks::next_tick,
};
use model::{error::Refusal, ids::TaskKey, time::Now};
use tokio::{
    sync::Mutex as AsyncMutex,
    task::{AbortHandle, JoinSet},
    time::{sleep, sleep_until},
};
use wire::{load::MetricLoad, observe::monitoring::RuleFigures};

use super::traffic::ProxyTraffic;
use crate::{
    eviction::Snapshots,
    health::scrape::{AddressOf, scrape},
};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of concurrent scrapes, which bounds the memory for responses. The limit is per owner,
/// so that hanging tasks delay only their owner's other tasks.
const MAX_AT_ONCE: usize = 8;
/// A new run is scraped at this interval until it has responded twice, which is enough to compute counter
/// rates, but at most `MAX_START_READINGS` times.
const START_INTERVAL: Duration = Duration::from_secs(2);
const MAX_START_READINGS: u32 = 5;
/// After an expensive response, scraping pauses for this multiple of the CPU time spent on it, so that no
/// task costs more than 2 % of a core.
const PAUSE_FACTOR: u32 = 50;

/// Scrapes the metrics of this node's tasks. No timer runs while there is nothing to scrape.
#[derive(Default)]
pub struct Scraper {
    /// The metrics of jobs that come from the proxy instead of their tasks.
    pub proxy: Arc<ProxyTraffic>,
    targets: Mutex<BTreeMap<RunId, (Arc<Target>, AbortHandle)>>,
    requests: Lanes<MAX_AT_ONCE>,
    parsing: Lanes<1>,
}

/// One reading of the metric by which a run is scaled.
pub(super) struct LoadReading {
    pub(super) load: Option<MetricLoad>,
    /// The monotonic time of the task's response.
    pub(super) at_ms: u64,
    /// The meter for the next reading.
    pub(super) meter: LoadMeter,
}

struct Target {
    source: MetricsSource,
    address_of: Arc<AddressOf>,
    scraped: AsyncMutex<Scraped>,
    /// The results of the last scrape. The alerts of all owners are collected together, so they must not wait for `scraped`.
    figures: Mutex<Vec<RuleFigures>>,
}

impl Target {
    fn payer(&self) -> Payer<'_> {
        Payer { owner: &self.source.job.owner, is_tenant: self.source.is_tenant }
    }

    async fn get(&self) -> Result<String, Refusal> {
        let to = SocketAddr::from(((self.address_of)(self.source.run)?, self.source.port));
        scrape(to, &self.source.metrics.http, ANSWER_TIMEOUT).await
    }
}

impl Scraper {
    /// Keeps the scrape targets in sync with the node's tasks until the node's loop ends.
    pub async fn run(self: Arc<Self>, mut tasks: Snapshots, address_of: AddressOf, cell: Cell) {
        let address_of = Arc::new(address_of);
        let mut readers = JoinSet::new();
        loop {
            let snapshot = tasks.borrow_and_update().clone();
            let wanted: BTreeMap<RunId, &MetricsSource> =
                snapshot.metrics.iter().map(|it| (it.run, it)).collect();
            {
                let mut targets = locked(&self.targets);
                let is_old = |run: &RunId, (target, _): &mut (Arc<Target>, _)| {
                    wanted.get(run) != Some(&&target.source)
                };
                targets.extract_if(.., is_old).for_each(|(_, (_, reader))| reader.abort());
                for (run, source) in wanted {
                    if targets.contains_key(&run) {
                        continue;
                    }
                    let target = Arc::new(Target {
                        source: source.clone(),
                        address_of: address_of.clone(),
                        scraped: AsyncMutex::new(Scraped::new(source.metrics.keep.clone())),
                        figures: Mutex::default(),
                    });
                    let reader = readers.spawn(self.clone().follow(target.clone(), cell.clone()));
                    targets.insert(run, (target, reader));
                }
            }
            while readers.try_join_next().is_some() {}
            if tasks.changed().await.is_err() {
                return;
            }
        }
    }

    /// Scrapes one run periodically. Never returns.
    async fn follow(self: Arc<Self>, target: Arc<Target>, cell: Cell) {
        let interval = Duration::from_millis(target.source.metrics.interval_ms);
        let job = target.source.job.base();
        let mut first = None;
        let mut answers = 0_u32;
        let mut readings = 0_u32;
        loop {
            let is_new = answers < 2 && readings < MAX_START_READINGS;
            let due = next_tick(if is_new { interval.min(START_INTERVAL) } else { interval });
            sleep_until(due).await;
            // Use the scheduled time. With the actual time, two samples could be slightly less than a rule's
            // `for` apart.
            let mono_ms = (due - *first.get_or_insert(due)).as_millis() as u64;
            let turn = self.requests.enter(&target.source.job.owner).await;
            let answer = target.get().await;
            answers = answers.saturating_add(answer.is_ok().into());
            readings = readings.saturating_add(1);
            let at = Now { mono_ms, wall_ms: clock::now().wall_ms };
            let ledger = cell.state();
            let job = job.clone();
            let own = target.clone();
            let cost = compute(&self.parsing, target.payer(), move |budget| {
                let answer = answer.as_deref().map_err(Refusal::clone);
                let mut scraped = own.scraped.blocking_lock();
                scraped.read(answer, &ledger.metric_rules(&job), at, &|| budget.check());
                let figures = scraped.figures(&own.source.job, own.source.run.key.index);
                *locked(&own.figures) = figures;
                budget.spent()
            });
            let pause = cost.await.unwrap_or_default() * PAUSE_FACTOR;
            drop(turn);
            if pause > interval / 2 {
                sleep(pause).await;
            }
        }
    }

    /// Returns a task's retained series or, if `selector` is given, the current values of the matching
    /// series.
    pub async fn of_task(&self, task: TaskKey, selector: Option<String>) -> TaskMetrics {
        let failed = |why: String| TaskMetrics { enabled: true, error: Some(why), ..TaskMetrics::default() };
        let target =
            locked(&self.targets).iter().rfind(|(run, _)| run.key == task).map(|(_, it)| it.0.clone());
        let Some(target) = target else { return failed("the task has no active run with metrics".into()) };
        let Some(selector) = selector else { return target.scraped.lock().await.document() };
        let _turn = self.requests.enter(&target.source.job.owner).await;
        let answer = target.get().await;
        let selected = compute(&self.parsing, target.payer(), move |budget| {
            select(&answer?, &selector, &|| budget.check())
        });
        selected.await.flatten().unwrap_or_else(|why| failed(why.message))
    }

    /// Reads the metric by which a run is scaled. Returns `None` if the run has no `metrics`.
    pub(super) async fn read_load(
        self: Arc<Self>,
        run: RunId,
        selector: String,
        meter: Option<LoadMeter>,
    ) -> Option<LoadReading> {
        let target = locked(&self.targets).get(&run).map(|(target, _)| target.clone())?;
        let _turn = self.requests.enter(&target.source.job.owner).await;
        let response = target.get().await;
        let at_ms = clock::now().mono_ms;
        let reading = compute(&self.parsing, target.payer(), move |budget| {
            let mut meter = meter.unwrap_or_else(|| LoadMeter::new(&selector));
            let load = response.ok().and_then(|text| meter.read(&text, at_ms, &|| budget.check()));
            LoadReading { load, at_ms, meter }
        });
        reading.await.ok()
    }

    /// Returns the values of the alert rules for this node's tasks.
    pub fn figures(&self) -> Vec<RuleFigures> {
        let targets: Vec<Arc<Target>> =
            locked(&self.targets).values().map(|(target, _)| target.clone()).collect();
        let mut all = Figures::default();
        for target in targets {
            all.add(locked(&target.figures).clone());
        }
        all.into_sums()
    }
}
