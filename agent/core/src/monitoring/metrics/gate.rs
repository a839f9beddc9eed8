//! Computes the value of a gate (`update.gate`) from a task's metrics.

use std::{
    collections::VecDeque,
    hash::{DefaultHasher, Hash, Hasher},
};

use model::{error::Refusal, job::update::Gate};

use crate::monitoring::metrics::{Checkpoint, Matcher, is_counter, series};

/// The maximum number of counter series that one alert selector may match.
const MAX_SMALL_SERIES: usize = 5_000;

type Compile = fn(&str) -> Result<Matcher, Refusal>;

/// Computes a metric's value over a sliding window of one run's readings.
#[derive(Debug)]
pub struct Meter {
    metric: Sum,
    of: Option<Sum>,
    percent: bool,
    window_ms: u64,
    /// The readings within the window, preceded by one older reading that serves as the baseline.
    readings: VecDeque<Reading>,
    is_idle: bool,
}

#[derive(Debug, Clone, Copy)]
struct Reading {
    at_ms: u64,
    metric: Total,
    of: Option<Total>,
}

/// The sum over all matching series.
#[derive(Debug, Clone, Copy)]
pub(super) enum Total {
    /// The total increase since the first reading.
    Counter(f64),
    Gauge(f64),
}

impl Total {
    fn since(self, before: Total) -> f64 {
        match (self, before) {
            (Total::Counter(now), Total::Counter(before)) => now - before,
            (Total::Counter(value), Total::Gauge(_)) | (Total::Gauge(value), _) => value,
        }
    }
}

impl Meter {
    /// Creates a meter for a gate. `from_start` means that the run has just begun, so its counters are
    /// counted from zero.
    ///
    /// # Errors
    /// Fails if a selector is invalid or too large.
    pub fn new(gate: &Gate, from_start: bool) -> Result<Meter, Refusal> {
        Meter::with(gate, Matcher::new, from_start, usize::MAX)
    }

    /// Creates a meter with tighter memory limits, for an alert rule. The first reading is the baseline for
    /// counters.
    ///
    /// # Errors
    /// Fails if a selector is invalid or too large.
    pub fn small(gate: &Gate) -> Result<Meter, Refusal> {
        Meter::with(gate, Matcher::small, false, MAX_SMALL_SERIES)
    }

    fn with(gate: &Gate, compile: Compile, from_start: bool, max_series: usize) -> Result<Meter, Refusal> {
        let sum = |selector: &str| Sum::new(selector, compile, from_start, max_series);
        Ok(Meter {
            metric: sum(&gate.metric)?,
            of: gate.of.as_deref().map(sum).transpose()?,
            percent: gate.percent,
            window_ms: gate.for_ms,
            readings: VecDeque::new(),
            is_idle: false,
        })
    }

    /// Returns whether the last reading produced no value because the denominator `of` did not increase.
    pub fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// Processes a scrape response, and returns the value in thousandths. Returns `None` if the task has been
    /// idle since the last reading, in which case the previous value still applies.
    ///
    /// # Errors
    /// Returns the reason if no value can be computed.
    pub fn read(
        &mut self,
        text: &str,
        at_ms: u64,
        checkpoint: Checkpoint<'_>,
    ) -> Result<Option<i64>, Refusal> {
        self.is_idle = false;
        let metric = self.metric.read(text, checkpoint);
        let of = self.of.as_mut().map(|of| of.read(text, checkpoint));
        let now = Reading { at_ms, metric: metric?, of: of.transpose()? };
        if self.readings.is_empty() {
            let start = |total| if let Total::Gauge(_) = total { total } else { Total::Counter(0.0) };
            self.readings.push_back(Reading { at_ms, metric: start(now.metric), of: now.of.map(start) });
        }
        if let (Some(Total::Counter(of)), Some(Total::Counter(before))) =
            (now.of, self.readings.back().and_then(|last| last.of))
            && of <= before
        {
            self.is_idle = true;
            let name = self.of.as_ref().map_or("", |of| &of.selector);
            if self.readings.len() == 1 {
                return Err(Refusal::failed(format!("{name} has not increased yet")));
            }
            return Ok(None);
        }
        self.readings.push_back(now);
        while self.readings.len() > 2 && self.readings[1].at_ms.saturating_add(self.window_ms) <= at_ms {
            self.readings.pop_front();
        }
        let Some(start) = self.readings.front() else { return Ok(None) };
        let value = now.metric.since(start.metric);
        let of = now.of.zip(start.of).map(|(now, start)| now.since(start));
        let figure = of.map_or(value, |of| value / of);
        if figure.is_nan() || figure.is_infinite() && of.is_some() {
            let of = of.map_or(String::new(), |of| format!(" / {of}"));
            return Err(Refusal::failed(format!("{value}{of} is not a number")));
        }
        let unit = if self.percent { 100_000.0 } else { 1_000.0 };
        // The cast saturates on overflow.
        Ok(Some((figure * unit).round() as i64))
    }
}

/// Adds up the series that a selector matches.
#[derive(Debug)]
pub(super) struct Sum {
    selector: String,
    matcher: Matcher,
    /// The values of the last reading, sorted by series hash. With `None`, the next reading only establishes
    /// the baseline.
    last: Option<Vec<(u64, f64)>>,
    max_series: usize,
    increase: f64,
}

impl Sum {
    fn new(selector: &str, compile: Compile, from_start: bool, max_series: usize) -> Result<Sum, Refusal> {
        let last = from_start.then(Vec::new);
        Ok(Sum { selector: selector.into(), matcher: compile(selector)?, last, max_series, increase: 0.0 })
    }

    /// Creates a sum with the memory limits of [`Meter::small`].
    pub(super) fn small(selector: &str) -> Result<Sum, Refusal> {
        Sum::new(selector, Matcher::small, false, MAX_SMALL_SERIES)
    }

    pub(super) fn read(&mut self, text: &str, checkpoint: Checkpoint<'_>) -> Result<Total, Refusal> {
        checkpoint()?;
        let metric = &self.matcher.metric;
        let counts = is_counter(text, metric);
        let mut values = Vec::new();
        let mut sum = 0.0;
        let mut known = false;
        for series in series(text, metric) {
            checkpoint()?;
            self.matcher.check_size(&series)?;
            known = known || self.matcher.knows(&series);
            if self.matcher.matches(&series) {
                sum += series.value;
                let mut id = DefaultHasher::new();
                series.id.hash(&mut id);
                values.push((id.finish(), series.value));
            }
        }
        // Programs often create a counter series on first use, so a missing series counts as 0. But if the
        // metric lacks the label altogether, the job file has a mistake.
        if values.is_empty() && !(counts && known) {
            return Err(Refusal::failed(format!("no series matches {}", self.selector)));
        }
        // An infinite gauge is above any limit. A counter cannot be infinite.
        if sum.is_nan() || sum.is_infinite() && counts {
            return Err(Refusal::failed(format!("{} is {sum}", self.selector)));
        }
        if !counts {
            return Ok(Total::Gauge(sum));
        }
        if values.len() > self.max_series {
            let why = format!("{} matches more than {} series", self.selector, self.max_series);
            return Err(Refusal::failed(why));
        }
        values.sort_by_key(|(id, _)| *id);
        values.dedup_by_key(|(id, _)| *id);
        if let Some(last) = &self.last {
            let grown = |(id, value): &(u64, f64)| match last.binary_search_by_key(id, |(id, _)| *id) {
                Ok(at) if last[at].1 <= *value => value - last[at].1,
                // The series is new, or its counter was reset.
                _ => *value,
            };
            self.increase += values.iter().map(grown).sum::<f64>();
        }
        self.last = Some(values);
        Ok(Total::Counter(self.increase))
    }
}

#[cfg(test)]
mod tests;
