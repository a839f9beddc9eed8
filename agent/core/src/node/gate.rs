//! The gate of an update (`update.gate`): tasks of a new version are judged by their own metric.
//!
//! Only the placer knows how long an update is open, and waits and approvals can take days. So it offers tasks with a gate only
//! while their update is open, and says when that is over (`EndGate`). All other tasks cost nothing. A successor on trial gets no
//! requests yet, so its metrics say nothing.

use placement::{
    job::update::Gate,
    task::{GateReport, GateVerdict},
};

use super::{NodeCore, task::Task};
use crate::{
    event::RunId,
    eviction::snapshot::{GateSource, MetricsSource},
    record::CopyId,
};

/// What is known of the present run.
#[derive(Debug, Clone)]
pub(crate) struct GateState {
    /// Its metrics were not read yet, and this agent has started it.
    pub(crate) from_start: bool,
    /// Monotonic time since which the figure has been above the limit.
    above_since: Option<u64>,
    /// Monotonic time at which the last step of the report's figures began.
    step_since: u64,
    report: GateReport,
}

impl GateState {
    /// Returns whether the figure begins a new step.
    fn add_figure(&mut self, figure: i64, now: u64) -> bool {
        let figures = &mut self.report.figures;
        if let Some(highest) = figures.last_mut().filter(|_| now < self.step_since + GateReport::STEP_MS) {
            *highest = figure.max(*highest);
            return false;
        }
        self.step_since = now;
        figures.push(figure);
        figures.drain(..figures.len().saturating_sub(GateReport::MAX_FIGURES));
        true
    }
}

impl Default for GateState {
    fn default() -> Self {
        let text = "its metrics were not read yet".to_string();
        let report = GateReport { text, ..GateReport::default() };
        GateState { from_start: false, above_since: None, step_since: 0, report }
    }
}

impl Task {
    fn gate(&self) -> Option<&Gate> {
        self.record.spec.gate.as_ref().filter(|_| self.is_running() && !self.is_on_trial())
    }

    /// From where its metrics are to be read. None: it has no gate, or cannot answer.
    pub(crate) fn gate_source(&self) -> Option<GateSource> {
        let gate = self.gate().filter(|_| self.ready())?.clone();
        let (run, _) = self.running_container()?;
        let port = self.record.port_inside(&gate.port);
        let from_start = self.run.as_ref()?.gate.from_start;
        Some(GateSource { run, gate, port, from_start })
    }

    /// The same for the key `metrics`. They are also read while the task is not ready: they may say why.
    pub(crate) fn metrics_source(&self) -> Option<MetricsSource> {
        let spec = &self.record.spec;
        let metrics = spec.container.metrics.clone()?;
        let (run, _) = self.running_container().filter(|_| self.is_running() && !self.is_on_trial())?;
        let port = self.record.port_inside(&metrics.port)?;
        Some(MetricsSource { run, job: spec.job.clone(), port, metrics })
    }

    pub(crate) fn gate_report(&self) -> Option<GateReport> {
        self.gate().and(self.run.as_ref()).map(|run| run.gate.report.clone())
    }
}

impl NodeCore {
    pub(crate) fn on_gate_read(&mut self, id: RunId, figure: Result<i64, String>) {
        let copy = id.copy();
        let now = self.now.mono_ms;
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        let Some(gate) = task.gate().cloned() else { return };
        let Some(run) = task.run.as_mut().filter(|run| run.number == id.run) else { return };
        run.gate.from_start = false;
        let verdict = match figure {
            // Not a sign of health: the time above the limit continues.
            Err(_) => GateVerdict::Unknown,
            Ok(figure) if i128::from(figure) <= i128::from(gate.above) => {
                run.gate.above_since = None;
                GateVerdict::Within
            }
            Ok(_) => {
                let since = *run.gate.above_since.get_or_insert(now);
                if now.saturating_sub(since) >= gate.for_ms {
                    GateVerdict::Failed
                } else {
                    GateVerdict::Above
                }
            }
        };
        // The placer gets a report for each step and for each verdict, not for each figure.
        if figure.as_ref().is_ok_and(|figure| run.gate.add_figure(*figure, now)) {
            self.dirty.insert(copy.key);
        }
        let before = &run.gate.report;
        if verdict == before.verdict && figure.as_ref().err().is_none_or(|why| *why == before.text) {
            return;
        }
        let text = figure.map_or_else(|why| why, |figure| gate.describe(figure));
        run.gate.report.verdict = verdict;
        run.gate.report.text = text.clone();
        self.dirty.insert(copy.key);
        if verdict == GateVerdict::Failed {
            self.record_event(copy, "gate_failed", text);
        }
    }

    pub(crate) fn on_end_gate(&mut self, copy: CopyId) {
        // Nothing is stored for it: a new agent reports the gate again, and is told again.
        if let Some(task) = self.tasks.get_mut(&copy)
            && task.record.spec.gate.take().is_some()
        {
            self.dirty.insert(copy.key);
        }
    }
}
