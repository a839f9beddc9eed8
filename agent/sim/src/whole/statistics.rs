//! How much the simulation has tried. `make sim` prints it.

use std::fmt;

use super::{agent::EventCounts, simulation::Simulation};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Statistics {
    runs: u64,
    simulated_ms: u64,
    faults: EventCounts,
    pub(super) events: EventCounts,
}

impl Statistics {
    pub(super) fn add(&mut self, other: Statistics) {
        self.runs += other.runs;
        self.simulated_ms += other.simulated_ms;
        for (total, counts) in [(&mut self.faults, other.faults), (&mut self.events, other.events)] {
            counts.into_iter().for_each(|(kind, count)| *total.entry(kind).or_default() += count);
        }
    }
}

impl fmt::Display for Statistics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hours = self.simulated_ms as f64 / 3_600_000.0;
        let faults: u32 = self.faults.values().sum();
        writeln!(f, "{} runs, {hours:.1} hours of simulated time, {faults} faults:", self.runs)?;
        for (kind, count) in &self.faults {
            writeln!(f, "{count:>10}  {kind}")?;
        }
        write!(f, "events: {:?}", self.events)
    }
}

impl Simulation {
    /// The figures of a run that has ended.
    pub(super) fn statistics(&self) -> Statistics {
        let world = self.world.lock().unwrap();
        let mut events = world.event_counts.clone();
        events.insert("row".into(), world.checks.rows.acknowledged);
        Statistics { runs: 1, simulated_ms: world.elapsed_ms(), faults: world.fault_counts.clone(), events }
    }
}
