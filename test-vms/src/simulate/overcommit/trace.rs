//! A usage trace: nodes, their tasks, and samples in the order of time.

use std::{collections::BTreeMap, sync::Arc};

use estimate::{Amounts, CPU, MEMORY};

/// One task at one sample.
#[derive(Debug, Clone, PartialEq)]
pub struct TraceRow<'a> {
    pub time_ms: u64,
    pub node: &'a str,
    pub task: &'a str,
    /// Thousandths of a core, and bytes of memory.
    pub limit: Amounts,
    pub usage: Amounts,
}

/// Why a row cannot follow the rows before it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TraceError {
    #[error("time {time_s} s is before the last row's {last_s} s: a trace is sorted by time")]
    Unsorted { time_s: u64, last_s: u64 },
    #[error("task {task} of node {node} has a second row for time {time_s} s")]
    Twice { task: String, node: String, time_s: u64 },
}

/// A task's sample. Single precision is exact for 16 million different amounts, and halves the memory for long traces.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    /// Index in the node's `tasks`.
    pub(super) task: u32,
    pub(super) limit: [f32; 2],
    pub(super) usage: [f32; 2],
}

/// A node's samples: one group for each time at which it has any.
#[derive(Debug, Default)]
pub(crate) struct NodeTrace {
    pub(super) name: String,
    /// The unique task names.
    pub(super) tasks: Vec<Arc<str>>,
    places: BTreeMap<String, u32>,
    pub(super) times_ms: Vec<u64>,
    /// Index of the first sample of each time.
    begins: Vec<usize>,
    samples: Vec<Sample>,
    /// The last time at which each task had a sample.
    seen_ms: Vec<u64>,
}

impl NodeTrace {
    /// The samples of the node's `at`-th time.
    pub(super) fn at(&self, at: usize) -> &[Sample] {
        let end = self.begins.get(at + 1).copied().unwrap_or(self.samples.len());
        &self.samples[self.begins[at]..end]
    }

    /// The name of a sample's task.
    pub(super) fn task(&self, sample: &Sample) -> &Arc<str> {
        &self.tasks[sample.task as usize]
    }

    /// Each task's usage at the node's `at`-th time, in the form that the estimator takes.
    pub(super) fn usage_by_task(&self, at: usize) -> impl Iterator<Item = (&Arc<str>, Amounts)> {
        self.at(at).iter().map(|sample| (self.task(sample), sample.usage.map(f64::from)))
    }

    /// The total usage at the node's `at`-th time.
    pub(super) fn usage(&self, at: usize) -> Amounts {
        self.sum(at, |sample| sample.usage)
    }

    /// The sum of the limits at the node's `at`-th time.
    pub(super) fn limits(&self, at: usize) -> Amounts {
        self.sum(at, |sample| sample.limit)
    }

    fn sum(&self, at: usize, amounts: impl Fn(&Sample) -> [f32; 2]) -> Amounts {
        [CPU, MEMORY]
            .map(|resource| self.at(at).iter().map(|sample| f64::from(amounts(sample)[resource])).sum())
    }

    fn push(&mut self, row: &TraceRow<'_>) -> Result<(), TraceError> {
        let task = match self.places.get(row.task) {
            Some(&task) if self.seen_ms[task as usize] == row.time_ms => {
                return Err(TraceError::Twice {
                    task: row.task.to_owned(),
                    node: row.node.to_owned(),
                    time_s: row.time_ms / 1000,
                });
            }
            Some(&task) => task,
            None => {
                let task = self.tasks.len() as u32;
                self.places.insert(row.task.to_owned(), task);
                self.tasks.push(row.task.into());
                self.seen_ms.push(row.time_ms);
                task
            }
        };
        self.seen_ms[task as usize] = row.time_ms;
        if self.times_ms.last() != Some(&row.time_ms) {
            self.times_ms.push(row.time_ms);
            self.begins.push(self.samples.len());
        }
        let single = |amounts: Amounts| amounts.map(|amount| amount as f32);
        self.samples.push(Sample { task, limit: single(row.limit), usage: single(row.usage) });
        Ok(())
    }
}

/// A whole trace, in memory.
#[derive(Debug, Default)]
pub struct Trace {
    pub(super) nodes: Vec<NodeTrace>,
    places: BTreeMap<String, usize>,
    last_ms: u64,
    rows: usize,
}

impl Trace {
    /// Adds the next row.
    pub fn push(&mut self, row: &TraceRow<'_>) -> Result<(), TraceError> {
        if row.time_ms < self.last_ms {
            return Err(TraceError::Unsorted { time_s: row.time_ms / 1000, last_s: self.last_ms / 1000 });
        }
        self.last_ms = row.time_ms;
        self.rows += 1;
        if let Some(&place) = self.places.get(row.node) {
            return self.nodes[place].push(row);
        }
        self.places.insert(row.node.to_owned(), self.nodes.len());
        let mut node = NodeTrace { name: row.node.to_owned(), ..NodeTrace::default() };
        let pushed = node.push(row);
        self.nodes.push(node);
        pushed
    }

    /// Returns the number of nodes in the trace.
    pub fn nodes(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the number of rows in the trace.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Number of predictions that a policy makes: one for each node and time.
    pub fn moments(&self) -> usize {
        self.nodes.iter().map(|node| node.times_ms.len()).sum()
    }
}
