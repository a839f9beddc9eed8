//! Turns measurements into one row for each task and band in each slot of 10 s. Pure.

use std::collections::BTreeMap;

use model::job::Band;
use wire::observe::history::{Measured, Subject};

use crate::answer::{Peaks, add, mean};

/// The length of a slot in seconds.
pub const SLOT_S: u64 = 10;

/// The usage in one slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slot {
    /// The start of the slot, in Unix seconds.
    pub time_s: u64,
    pub rows: Vec<(Subject, Measured)>,
}

/// Accumulates the measurements of the current slot.
#[derive(Debug, Default)]
pub struct Sampler {
    time_s: u64,
    /// The sum and the number of measurements for each subject.
    sums: BTreeMap<Subject, (Measured, u64)>,
}

impl Sampler {
    /// Adds a measurement of all running tasks. Returns the completed slot if this measurement begins a new
    /// one.
    pub fn add(&mut self, wall_ms: u64, tasks: Vec<(Subject, Measured)>) -> Option<Slot> {
        let time_s = wall_ms / 1000 / SLOT_S * SLOT_S;
        let ended = (time_s != self.time_s && !self.sums.is_empty()).then(|| {
            let sums = std::mem::take(&mut self.sums).into_iter();
            let rows =
                sums.map(|(subject, (sum, count))| (subject, Measured { slots: 1, ..mean(&sum, count) }));
            Slot { time_s: self.time_s, rows: rows.collect() }
        });
        self.time_s = time_s;
        // Bands without tasks have rows too: no usage is not the same as no measurement.
        let of_band =
            |band| Subject { owner: String::new(), job: String::new(), index: 0, band, in_alloc: false };
        let mut now = BTreeMap::from(Band::ALL.map(|band| (of_band(band), Measured::default())));
        for (task, measured) in tasks {
            for subject in (!task.in_alloc).then(|| of_band(task.band)).into_iter().chain([task]) {
                add(now.entry(subject).or_default(), &measured, 1, Peaks::Sum);
            }
        }
        for (subject, measured) in now {
            let (sum, count) = self.sums.entry(subject).or_default();
            add(sum, &measured, 1, Peaks::Highest);
            *count += 1;
        }
        ended
    }
}
