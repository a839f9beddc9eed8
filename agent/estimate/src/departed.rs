//! The usage of tasks that have recently left the node.
//!
//! A job's profile gives a new task only its usual usage. Without this list, stopping and starting a task would erase its
//! rare peaks from the forecast.

use std::{collections::VecDeque, sync::Arc};

use serde::{Deserialize, Serialize};

use super::series::{PARTS_PER_HORIZON, Series};

/// If more tasks leave within a horizon, the earliest are forgotten and return with their job's profile.
pub(crate) const MAX_DEPARTED: usize = 128;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Departure {
    task: Arc<str>,
    usage: [Series; 2],
    /// The part of the horizon in which the task left.
    part: u64,
}

/// The tasks that left within the last horizon, earliest first.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Departed(VecDeque<Departure>);

impl Departed {
    pub(super) fn remember(&mut self, task: Arc<str>, usage: [Series; 2], part: u64) {
        if self.0.len() >= MAX_DEPARTED {
            self.0.pop_front();
        }
        self.0.push_back(Departure { task, usage, part });
    }

    /// Removes a task from the list, and returns its usage without the peaks that have expired since it left.
    pub(super) fn take(&mut self, task: &str, part: u64) -> Option<[Series; 2]> {
        let position = self.0.iter().position(|departure| &*departure.task == task)?;
        let mut departure = self.0.remove(position)?;
        for series in &mut departure.usage {
            series.rotate(departure.part, part);
        }
        Some(departure.usage)
    }

    /// Forgets the tasks that left more than a horizon ago.
    pub(super) fn expire(&mut self, part: u64) {
        self.0.retain(|departure| part.saturating_sub(departure.part) <= PARTS_PER_HORIZON);
    }
}
