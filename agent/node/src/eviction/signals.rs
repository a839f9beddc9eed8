//! Reads the health metrics of production tasks (`task.signal`) every second.
//!
//! When a metric has been too high for the duration set in its job, batch and free tasks get less CPU (see
//! `CpuThrottle`). For memory pressure, one of them is evicted instead.

use std::{
    collections::BTreeMap,
    mem::replace,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use agent_core::{
    event::{Event, RunId},
    eviction::{
        cpu_throttle::CpuThrottle,
        snapshot::{Preemptible, ScrapeTarget, SignalSource},
        victims::{Shortage, VictimSelector},
    },
    monitoring::metrics::series,
};
use agent_member::{handles::node_handle::NodeHandle, journal::Journal};
use host::{clock, lanes::Lanes, ticks::tick};
use model::{
    error::Refusal,
    job::signal::{self, PressureResource},
    resources::MEMORY,
};
use oci::cgroup::Tree;
use tokio::{
    task::{JoinSet, spawn_blocking},
    time::{Instant, timeout_at},
};

use super::{Snapshots, memory_candidates};
use crate::{
    health::scrape::{AddressOf, scrape},
    machine::cgroup_band,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// If a task takes longer than this to respond, its metric has no value.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(900);
/// The time limit for reading all metrics of a round, however many tasks hang.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a warning outlasts the last failed read, so that a flaky metric does not flood the events.
const WARNING_HOLD_MS: u64 = 10_000;

/// Limits the concurrent requests of each owner, and with them the memory for responses.
static REQUESTS: Lanes<8> = Lanes::new();
static PARSING: Lanes<1> = Lanes::new();

/// The value of a signal, or why it has none.
type Figure = Result<f64, Refusal>;

/// The state kept between readings of one signal.
#[derive(Debug, Default)]
struct Reading {
    stalled_us: Option<u64>,
    at_ms: u64,
    /// When the value began to exceed its threshold.
    high_since_ms: Option<u64>,
    failure: Option<FailedRead>,
}

/// The last failed read of a signal, while the node warns of it.
#[derive(Debug)]
struct FailedRead {
    /// The subject of the warning.
    warning: String,
    at_ms: u64,
}

/// Reads signals and acts on them.
pub struct Signals {
    pub tree: Tree,
    pub tasks: Snapshots,
    pub address_of: AddressOf,
    pub node: NodeHandle,
    pub journal: Journal,
}

impl Signals {
    /// Runs until the node's loop ends.
    pub async fn run(self) {
        let mut readings: BTreeMap<RunId, Reading> = BTreeMap::new();
        let mut throttle = CpuThrottle::default();
        let mut victims = VictimSelector::default();
        let mut announced = false;
        // An earlier agent may have ended while tasks were throttled.
        let adopted = self.tasks.borrow().clone();
        let tree = self.tree.clone();
        let _ = spawn_blocking(move || apply(&tree, &adopted.preemptible, &CpuThrottle::default())).await;
        while self.tasks.has_changed().is_ok() {
            tick(CHECK_INTERVAL).await;
            let tasks = self.tasks.borrow().clone();
            let high = self.read(&tasks.signals, &mut readings).await;
            let for_memory = |source: &SignalSource| {
                source.signal.source == signal::SignalSource::Pressure { pressure: PressureResource::Memory }
            };
            // A task that is being started has no cgroup yet.
            let running: Vec<Preemptible> =
                tasks.preemptible.iter().filter(|task| task.since_ms.is_some()).cloned().collect();
            if let Some((source, why)) = high.as_ref().filter(|(source, _)| for_memory(source)) {
                self.evict(&mut victims, &running, why);
                if let Some(reading) = readings.get_mut(&source.run) {
                    // Restart the period, so that the eviction has time to take effect.
                    reading.high_since_ms = None;
                }
            }
            let before = throttle;
            throttle.step(high.as_ref().is_some_and(|(source, _)| !for_memory(source)));
            if before.is_inactive() && throttle.is_inactive() {
                continue;
            }
            let tree = self.tree.clone();
            // `apply` logs its own errors, so this fails only on a panic or at shutdown.
            let _ = spawn_blocking(move || apply(&tree, &running, &throttle)).await;
            if let Some((_, why)) = high.filter(|_| !announced) {
                self.journal
                    .node("cpu_throttled", format!("{why}: throttling CPU of free tasks, then of batch"));
                announced = true;
            } else if throttle.is_inactive() && replace(&mut announced, false) {
                self.journal
                    .node("cpu_restored", "free and batch tasks have their full CPU limits again".into());
            }
        }
    }

    /// Reads all signals. Returns one that has been too high for long enough, with an explanation.
    async fn read<'a>(
        &self,
        sources: &'a [SignalSource],
        readings: &mut BTreeMap<RunId, Reading>,
    ) -> Option<(&'a SignalSource, String)> {
        readings.retain(|run, reading| {
            let is_current = sources.iter().any(|source| source.run == *run);
            let is_over = |failure: &mut FailedRead| {
                !is_current || clock::now().mono_ms > failure.at_ms + WARNING_HOLD_MS
            };
            if let Some(failure) = reading.failure.take_if(is_over) {
                self.journal.withdraw(&failure.warning);
            }
            is_current
        });
        let mut scraped = self.scrape_all(sources).await;
        let mut high = None;
        for source in sources {
            let reading = readings.entry(source.run).or_default();
            let figure = self.read_value(source, reading, scraped.remove(&source.run));
            let above = source.signal.above;
            let now = clock::now().mono_ms;
            match figure {
                Ok(figure) if figure > above as f64 => {
                    let since = *reading.high_since_ms.get_or_insert(now);
                    if now >= since + source.signal.for_ms {
                        let name = &source.name;
                        let what = &source.signal.source;
                        let why = format!("{name}: {what} is {figure:.0}, and should not be above {above}");
                        high = Some((source, why));
                    }
                }
                Ok(_) => reading.high_since_ms = None,
                Err(why) => {
                    reading.high_since_ms = None;
                    let warning = format!("the signal of {} cannot be read", source.name);
                    if reading.failure.is_none() {
                        self.journal.warn_while(&warning, Some(format!("{why}; check the job's `signal`")));
                    }
                    reading.failure = Some(FailedRead { warning, at_ms: now });
                }
            }
        }
        high
    }

    /// Reads the signals that are metrics concurrently.
    async fn scrape_all(&self, sources: &[SignalSource]) -> BTreeMap<RunId, Figure> {
        let mut requests = JoinSet::new();
        for source in sources {
            let signal::SignalSource::Metric { metric, .. } = &source.signal.source else { continue };
            let run = source.run;
            let owner = source.name.split('/').next().unwrap_or_default().to_owned();
            let figure = read_metric(owner, (self.address_of)(run), source.target.clone(), metric.clone());
            requests.spawn(async move { (run, figure.await) });
        }
        let deadline = Instant::now() + ROUND_TIMEOUT;
        let mut figures = BTreeMap::new();
        while let Ok(Some(ended)) = timeout_at(deadline, requests.join_next()).await {
            if let Ok((run, figure)) = ended {
                figures.insert(run, figure);
            }
        }
        figures
    }

    fn read_value(&self, source: &SignalSource, reading: &mut Reading, scraped: Option<Figure>) -> Figure {
        match &source.signal.source {
            signal::SignalSource::Pressure { pressure } => {
                let cgroup = self.tree.placement(cgroup_band(source.band), &source.run.to_string());
                let what = pressure.to_string();
                let now = clock::now().mono_ms;
                let no_psi = || Refusal::failed(format!("this node has no {what} pressure (PSI) of cgroups"));
                let stalled = cgroup.stalled_us(&what).ok_or_else(no_psi)?;
                let before = reading.stalled_us.replace(stalled);
                let at = replace(&mut reading.at_ms, now);
                let Some(before) = before else { return Ok(0.0) };
                Ok(stalled.saturating_sub(before) as f64 / 10.0 / now.saturating_sub(at).max(1) as f64)
            }
            signal::SignalSource::Metric { .. } => {
                scraped.unwrap_or_else(|| Err(Refusal::failed("the tasks of its owner respond too slowly")))
            }
        }
    }

    fn evict(&self, victims: &mut VictimSelector, running: &[Preemptible], why: &str) {
        let candidates = memory_candidates(&self.tree, running.iter());
        let shortage = Shortage { resource: MEMORY, needed_bytes: 1, urgent: false, reason: why.to_string() };
        for eviction in victims.select(clock::now().mono_ms, &shortage, &candidates) {
            self.node.tell(Event::Evict(eviction));
        }
    }
}

async fn read_metric(
    owner: String,
    address: Result<IpAddr, Refusal>,
    target: Option<ScrapeTarget>,
    metric: String,
) -> Figure {
    let ScrapeTarget { port, path } = target.ok_or_else(|| Refusal::failed("it has no such port"))?;
    let to = SocketAddr::from((address?, port));
    let _place = REQUESTS.enter(&owner).await;
    let text = scrape(to, &path, ANSWER_TIMEOUT).await?;
    let missing = Refusal::failed(format!("http://{to}{path} has no metric {metric}"));
    PARSING.run(&owner, move || largest(&text, &metric)).await.map_err(Refusal::failed)?.ok_or(missing)
}

/// The largest value of `metric`, whatever its labels.
fn largest(text: &str, metric: &str) -> Option<f64> {
    series(text, metric).map(|series| series.value).filter(|value| !value.is_nan()).reduce(f64::max)
}

fn apply(tree: &Tree, tasks: &[Preemptible], throttle: &CpuThrottle) {
    for task in tasks {
        let cgroup = tree.placement(cgroup_band(task.band), &task.run.to_string());
        if let Err(error) =
            cgroup.throttle_cpu(throttle.quota_milli(task.band, task.cpu_milli, task.has_cpu_quota))
        {
            // Most likely, the task has exited in the meantime.
            tracing::debug!("{}: {error}", task.run);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_value_of_a_metric() {
        let text = "# TYPE p99_ms gauge\np99_ms{path=\"/a b\"} 12.5\np99_ms{path=\"/b\"} 80 1700000000\n\
                    p99_ms_total 900\np99_msx 7\nbad{ 4\nnone NaN\n";
        assert_eq!(largest(text, "p99_ms"), Some(80.0));
        assert_eq!(largest(text, "p99_ms_total"), Some(900.0));
        assert_eq!(largest(text, "p99"), None);
        assert_eq!((largest(text, "bad"), largest(text, "none")), (None, None));
        assert_eq!(largest("requests 3\r\n", "requests"), Some(3.0));
    }
}
