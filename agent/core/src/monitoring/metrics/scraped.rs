//! The scraped metrics that a node keeps for one run (`task.metrics`): recent values of selected series, and
//! the results of alert rules. Memory usage is bounded, whatever the task returns.

use std::collections::{BTreeMap, VecDeque};

use api::observe::monitoring::{MetricSeries, TaskMetrics};
use model::{
    error::Refusal,
    ids::JobKey,
    job::{monitoring::Rule, update::Gate},
    time::Now,
    util::text::truncate,
};
use wire::observe::monitoring::RuleFigures;

use crate::monitoring::metrics::{Checkpoint, Matcher, Series, gate::Meter, is_counter};

/// A response with more series than this is rejected.
const MAX_SERIES: usize = 50_000;
const MAX_KEPT: usize = 32;
/// The number of points kept per series, which covers an hour at the default interval.
const MAX_POINTS: usize = 360;
/// The maximum number of series returned for a selector.
const MAX_SELECTED: usize = 1_000;
/// Series with longer names and labels are neither kept nor selected.
const MAX_NAME_BYTES: usize = 500;
const MAX_TEXT_BYTES: usize = 600;
/// A ratio counts as within its threshold once its denominator has not increased for this many milliseconds.
const MAX_IDLE_MS: u64 = 300_000;

/// The readings of one run.
#[derive(Debug, Default)]
pub struct Scraped {
    keep: Vec<String>,
    /// The selectors in `keep`, compiled on first use.
    matchers: Option<Result<Vec<Matcher>, Refusal>>,
    times_ms: VecDeque<u64>,
    kept: Vec<Kept>,
    /// The number of series in the last scrape. `is_truncated` is set if more matched than are kept, and
    /// `error` if the scrape failed.
    series: usize,
    is_truncated: bool,
    error: Option<String>,
    /// The evaluator of each alert rule, by rule name.
    judges: BTreeMap<String, Judge>,
}

#[derive(Debug)]
struct Kept {
    name: String,
    is_counter: bool,
    /// The last value, and its monotonic time.
    last: Option<(f64, u64)>,
    /// The recent values, aligned with the end of `times_ms`. NaN marks a missing value.
    points: VecDeque<f32>,
}

impl Kept {
    fn push(&mut self, value: Option<f64>, at_ms: u64) {
        let point = match (value, self.last) {
            (Some(value), _) if !self.is_counter => value,
            // A counter that has become smaller was reset.
            (Some(value), Some((before, then_ms))) => {
                (if value < before { value } else { value - before }) * 1000.0
                    / at_ms.saturating_sub(then_ms) as f64
            }
            _ => f64::NAN,
        };
        self.last = value.map(|value| (value, at_ms)).or(self.last);
        push(&mut self.points, point as f32);
    }
}

fn push<T>(points: &mut VecDeque<T>, point: T) {
    if points.len() == MAX_POINTS {
        points.pop_front();
    }
    points.push_back(point);
}

/// Counts the series in a response. Fails if there are too many.
fn count(text: &str) -> Result<usize, Refusal> {
    match text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).take(MAX_SERIES + 1).count()
    {
        count if count > MAX_SERIES => Err(Refusal::failed(format!("it has more than {MAX_SERIES} series"))),
        count => Ok(count),
    }
}

/// Returns the series that match any selector. With no selectors, returns all series except histogram
/// buckets. Ends early if the checkpoint fails.
fn chosen<'t>(
    text: &'t str,
    matchers: &'t [Matcher],
    checkpoint: Checkpoint<'t>,
) -> impl Iterator<Item = Series<'t>> {
    let may_match = move |line: &&str| {
        matchers.is_empty() || matchers.iter().any(|matcher| line.starts_with(&matcher.metric))
    };
    let matches = move |series: &Series<'_>| match matchers {
        [] => !series.metric.ends_with("_bucket"),
        _ => matchers.iter().any(|matcher| matcher.metric == series.metric && matcher.matches(series)),
    };
    let all = text.lines().map(str::trim_ascii_start).filter(may_match).filter_map(Series::read);
    let all = all.take_while(move |_| checkpoint().is_ok());
    all.filter(|series| series.id.len() <= MAX_NAME_BYTES).filter(matches)
}

/// Returns the current values of the series that match a selector.
///
/// # Errors
/// Fails if the selector is invalid, or if the response has too many series.
pub fn select(text: &str, selector: &str, checkpoint: Checkpoint<'_>) -> Result<TaskMetrics, Refusal> {
    let series = count(text)? as u32;
    let matchers = [Matcher::small(selector)?];
    let counter = is_counter(text, &matchers[0].metric);
    let item = |series: Series<'_>| {
        let value = Some(series.value).filter(|value| value.is_finite());
        MetricSeries { name: series.id.into(), counter, value, points: Vec::new() }
    };
    let mut found = chosen(text, &matchers, checkpoint);
    let items = found.by_ref().take(MAX_SELECTED).map(item).collect();
    let truncated = found.next().is_some();
    checkpoint()?;
    Ok(TaskMetrics { enabled: true, series, items, truncated, ..TaskMetrics::default() })
}

impl Scraped {
    /// Creates an empty store that keeps the series matching the selectors in `keep`.
    pub fn new(keep: Vec<String>) -> Scraped {
        Scraped { keep, error: Some("its metrics were not read yet".into()), ..Scraped::default() }
    }

    /// Processes the result of a scrape. `rules` are the alert rules on the job's metrics.
    pub fn read(
        &mut self,
        answer: Result<&str, Refusal>,
        rules: &[Rule],
        at: Now,
        checkpoint: Checkpoint<'_>,
    ) {
        let counted = answer.and_then(|text| Ok((text, count(text)?)));
        self.series = counted.as_ref().map_or(0, |(_, series)| *series);
        let answer = counted.map(|(text, _)| text);
        push(&mut self.times_ms, at.wall_ms);
        let stored = answer.clone().and_then(|text| self.keep_series(text, at.mono_ms, checkpoint));
        self.error = stored.err().map(|why| why.message);
        if self.error.is_some() {
            self.kept.iter_mut().for_each(|kept| kept.push(None, at.mono_ms));
        }
        let mut before = std::mem::take(&mut self.judges);
        for (name, gate) in rules.iter().filter_map(|rule| Some((&rule.name, rule.gate()?))) {
            let known = before.remove(name).filter(|judge| judge.gate == gate);
            let mut judge = known.unwrap_or_else(|| Judge::new(gate));
            judge.read(answer.clone(), at.mono_ms, checkpoint);
            self.judges.insert(name.clone(), judge);
        }
    }

    /// Appends the new values to the kept series, and drops any series that is missing from the response.
    fn keep_series(&mut self, text: &str, at_ms: u64, checkpoint: Checkpoint<'_>) -> Result<(), Refusal> {
        let compile = || self.keep.iter().map(|selector| Matcher::small(selector)).collect();
        let matchers = self.matchers.get_or_insert_with(compile).as_ref().map_err(Refusal::clone)?;
        let mut found = chosen(text, matchers, checkpoint);
        let first: Vec<Series<'_>> = found.by_ref().take(MAX_KEPT).collect();
        self.is_truncated = found.next().is_some();
        checkpoint()?;
        let mut before = std::mem::take(&mut self.kept);
        for series in first {
            let mut kept = match before.iter().position(|kept| kept.name == series.id) {
                Some(at) => before.remove(at),
                None => {
                    let is_counter = is_counter(text, series.metric);
                    Kept { name: series.id.into(), is_counter, last: None, points: VecDeque::new() }
                }
            };
            kept.push(Some(series.value), at_ms);
            self.kept.push(kept);
        }
        Ok(())
    }

    /// The kept series.
    pub fn document(&self) -> TaskMetrics {
        let item = |kept: &Kept| {
            let before = std::iter::repeat_n(None, self.times_ms.len().saturating_sub(kept.points.len()));
            MetricSeries {
                name: kept.name.clone(),
                counter: kept.is_counter,
                value: kept.last.map(|(value, _)| value).filter(|value| value.is_finite()),
                points: before
                    .chain(kept.points.iter().map(|it| Some(*it).filter(|it| it.is_finite())))
                    .collect(),
            }
        };
        TaskMetrics {
            enabled: true,
            error: self.error.clone(),
            series: self.series as u32,
            truncated: self.is_truncated,
            times_ms: self.times_ms.iter().copied().collect(),
            items: self.kept.iter().map(item).collect(),
        }
    }

    /// Returns the result of each rule for this run, which belongs to task `index` of `job`.
    pub fn figures(&self, job: &JobKey, index: u32) -> Vec<RuleFigures> {
        let figures = |(rule, judge): (&String, &Judge)| {
            let within = judge.has_figure && judge.above.is_none();
            let text = if within { String::new() } else { format!("{}/{index}: {}", job.name, judge.text) };
            RuleFigures {
                job: job.base(),
                rule: rule.clone(),
                above: judge.above.is_some().into(),
                within: within.into(),
                held_ms: judge.above.map_or(0, |(from, until)| until.saturating_sub(from)),
                text: truncate(text, MAX_TEXT_BYTES),
            }
        };
        self.judges.iter().map(figures).collect()
    }
}

/// Evaluates one alert rule for a run, in the same way as a gate.
#[derive(Debug)]
struct Judge {
    gate: Gate,
    /// Compiled on first use, because compiling counts against the budget too.
    meter: Option<Result<Meter, Refusal>>,
    /// Whether a reading has succeeded before. The first reading of a counter is only a baseline.
    was_read: bool,
    has_figure: bool,
    /// The monotonic times of the first and the latest reading since the value exceeded the threshold.
    above: Option<(u64, u64)>,
    /// Describes the last value, or why there is none.
    text: String,
}

impl Judge {
    fn new(gate: Gate) -> Judge {
        Judge { gate, meter: None, was_read: false, has_figure: false, above: None, text: String::new() }
    }

    fn read(&mut self, answer: Result<&str, Refusal>, at_ms: u64, checkpoint: Checkpoint<'_>) {
        let figure = checkpoint().and_then(|()| {
            let meter = self.meter.get_or_insert_with(|| Meter::small(&self.gate));
            let meter = meter.as_mut().map_err(|why| why.clone())?;
            let figure = meter.read(answer?, at_ms, checkpoint);
            if meter.is_idle() { Ok(None) } else { figure }
        });
        self.has_figure = figure.is_ok() && self.was_read;
        self.was_read |= figure.is_ok();
        let since_ms = self.above.map(|(since_ms, _)| since_ms);
        match figure {
            Ok(Some(figure)) => {
                let is_above = i128::from(figure) > i128::from(self.gate.above);
                self.above = is_above.then_some((since_ms.unwrap_or(at_ms), at_ms));
                self.text = self.gate.describe(figure);
            }
            Ok(None) => self.above = self.above.filter(|(_, last_ms)| at_ms < last_ms + MAX_IDLE_MS),
            // Missing data does not count as healthy, so the time above the threshold keeps counting.
            Err(why) => (self.above, self.text) = (since_ms.map(|since_ms| (since_ms, at_ms)), why.message),
        }
    }
}

#[cfg(test)]
mod tests;
