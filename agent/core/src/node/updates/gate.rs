//! Update gates (`update.gate`), which evaluate the tasks of a new version by one of their own metrics.
//!
//! Only the placer knows how long an update stays open, and waits and approvals can take days. It therefore
//! includes a gate in an offer only while the update is open, and sends `EndGate` afterwards. Other tasks
//! have no overhead. A successor on trial is not evaluated, because it receives no requests yet.

use model::{
    error::Refusal,
    job::{monitoring::Endpoint, update::Gate},
    task::{GateReport, GateVerdict},
};

use crate::{
    event::RunId,
    eviction::snapshot::{GateSource, MetricsSource, ScrapeTarget},
    node::{NodeCore, task::Task},
    record::CopyId,
};

/// The gate state of the current run.
#[derive(Debug, Clone)]
pub(crate) struct GateState {
    /// Whether this agent started the run and has not read its metrics yet.
    pub(crate) from_start: bool,
    /// The monotonic time since which the value has been above the threshold.
    above_since: Option<u64>,
    /// The monotonic time at which the last step of the reported series began.
    step_since: u64,
    report: GateReport,
}

impl GateState {
    /// Adds a value to the reported series. Returns true if it starts a new step.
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

    /// Returns where a gate or a signal with the endpoint `own` reads its metric, or why it cannot.
    pub(crate) fn scrape_target(&self, own: Option<&Endpoint>) -> Result<ScrapeTarget, Refusal> {
        let endpoint = self.record.spec.container.metrics_endpoint(own);
        let endpoint = endpoint.ok_or_else(|| Refusal::failed("it has no `metrics`"))?;
        let no_port = || Refusal::failed(format!("it has no port {}", endpoint.port));
        let port = self.record.port(&endpoint.port).ok_or_else(no_port)?;
        Ok(ScrapeTarget { port, path: endpoint.http })
    }

    /// Returns where to read the gate's metrics, or `None` if the task has no gate or is not ready.
    pub(crate) fn gate_source(&self) -> Option<GateSource> {
        let gate = self.gate().filter(|_| self.ready())?.clone();
        let (run, _) = self.running_container()?;
        let target = self.scrape_target(gate.endpoint.as_ref());
        let from_start = self.run.as_ref()?.gate.from_start;
        let owner = self.record.spec.job.owner.clone();
        let is_tenant = self.record.spec.ceilings.is_some();
        Some(GateSource { run, owner, is_tenant, gate, target, from_start })
    }

    /// Returns where to scrape the task's `metrics`. They are read even while the task is not ready, because
    /// they may explain why.
    pub(crate) fn metrics_source(&self) -> Option<MetricsSource> {
        let spec = &self.record.spec;
        let metrics = spec.container.metrics.clone()?;
        let (run, _) = self.running_container().filter(|_| self.is_running() && !self.is_on_trial())?;
        let port = self.record.port(&metrics.port)?;
        Some(MetricsSource { run, job: spec.job.clone(), is_tenant: spec.ceilings.is_some(), port, metrics })
    }

    pub(crate) fn gate_report(&self) -> Option<GateReport> {
        self.gate().and(self.run.as_ref()).map(|run| run.gate.report.clone())
    }
}

impl NodeCore {
    pub(crate) fn on_gate_read(&mut self, id: RunId, figure: Result<i64, Refusal>) {
        let copy = id.copy();
        let now = self.now.mono_ms;
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        let Some(gate) = task.gate().cloned() else { return };
        let Some(run) = task.run.as_mut().filter(|run| run.number == id.run) else { return };
        run.gate.from_start = false;
        let verdict = match figure {
            // Missing data does not count as healthy, so the time above the threshold keeps counting.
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
        // Report to the placer on each new step or verdict, not on each value.
        if figure.as_ref().is_ok_and(|figure| run.gate.add_figure(*figure, now)) {
            self.dirty.insert(copy.key);
        }
        let before = &run.gate.report;
        if verdict == before.verdict && figure.as_ref().err().is_none_or(|why| why.message == before.text) {
            return;
        }
        let text = figure.map_or_else(|why| why.message, |figure| gate.describe(figure));
        run.gate.report.verdict = verdict;
        run.gate.report.text = text.clone();
        self.dirty.insert(copy.key);
        if verdict == GateVerdict::Failed {
            self.record_event(copy, "gate_failed", text);
        }
    }

    pub(crate) fn on_end_gate(&mut self, copy: CopyId) {
        // This needs no write. A restarted agent reports the gate again, and the placer repeats `EndGate`.
        if let Some(task) = self.tasks.get_mut(&copy)
            && task.record.spec.gate.take().is_some()
        {
            self.dirty.insert(copy.key);
        }
    }
}
