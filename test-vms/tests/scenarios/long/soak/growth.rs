//! Detects leaks by sampling the memory, descriptors and threads of each covey process once a minute.

use std::collections::BTreeMap;
use std::fs;

use test_vms::usage::private_mib;

use crate::scenarios::fixture::Cell;

/// A younger process is still filling its bounded lists and caches, and is not judged.
const MIN_MINUTES: usize = 40;
/// The last quarter of a process's life may exceed the third by this factor, plus the slack of [`FIGURES`].
const MAX_GROWTH: f64 = 1.05;
/// What is measured, and by how much it varies with the tasks that happen to be on the node.
const FIGURES: [(&str, f64); 3] = [("MiB", 0.5), ("descriptors", 8.0), ("threads", 2.0)];

/// The samples of each process, by its host, name and PID.
#[derive(Default)]
pub(super) struct Growth(BTreeMap<(String, String, i32), Vec<[f64; 3]>>);

impl Growth {
    pub(super) fn sample(&mut self, cell: &Cell) {
        for host in cell.others(&[]) {
            for pid in cell.processes(&host).unwrap() {
                // A process may end at any time.
                if let Some((name, figures)) = measure(pid) {
                    self.0.entry((host.clone(), name, pid)).or_default().push(figures);
                }
            }
        }
    }

    /// Prints the processes that lived longest, and those that grow. Returns the latter.
    pub(super) fn growing(&self) -> Vec<String> {
        let longest = self.0.values().map(Vec::len).max().unwrap_or_default();
        let mut judged = 0;
        let mut growing = Vec::new();
        println!("  medians of the four quarters of a process's life:");
        for ((host, name, _), samples) in &self.0 {
            let quarters = [0, 1, 2].map(|figure| quarters(samples.iter().map(|one| one[figure]).collect()));
            let is_judged = samples.len() >= MIN_MINUTES;
            let grown = is_judged && quarters.iter().zip(FIGURES).any(|(all, (_, slack))| grows(*all, slack));
            judged += usize::from(is_judged);
            if grown {
                growing.push(format!("{name} on {host}"));
            }
            if grown || (is_judged && samples.len() == longest) {
                let [mib, descriptors, threads] = quarters;
                let [(a, _), (b, _), (c, _)] = FIGURES;
                let minutes = samples.len();
                println!(
                    "    {host} {name}, {minutes} min: {mib:.1?} {a}, {descriptors:.0?} {b}, {threads:.0?} {c}"
                );
            }
        }
        if judged == 0 {
            println!("  growth is not judged in less than {MIN_MINUTES} minutes");
        }
        growing
    }
}

/// The name and the [`FIGURES`] of a process of covey.
fn measure(pid: i32) -> Option<(String, [f64; 3])> {
    let name =
        fs::read_to_string(format!("/proc/{pid}/comm")).ok().filter(|name| name.starts_with("covey"))?;
    let count = |dir: &str| Some(fs::read_dir(format!("/proc/{pid}/{dir}")).ok()?.count() as f64);
    Some((name.trim().to_owned(), [private_mib(pid.unsigned_abs()).ok()?, count("fd")?, count("task")?]))
}

/// The median of each quarter.
fn quarters(mut values: Vec<f64>) -> [f64; 4] {
    let all = values.len();
    [0, 1, 2, 3].map(|number| {
        let quarter = &mut values[all * number / 4..all * (number + 1) / 4];
        quarter.sort_by(f64::total_cmp);
        quarter.get(quarter.len() / 2).copied().unwrap_or_default()
    })
}

fn grows([_, _, third, last]: [f64; 4], slack: f64) -> bool {
    last > third * MAX_GROWTH + slack
}

#[cfg(test)]
mod tests {
    use super::*;

    #[testing::needs(root, tools)]
    #[test]
    fn a_slow_leak_is_growth_and_a_cache_that_fills_is_not() {
        let grown = |mib: fn(f64) -> f64| grows(quarters((0..120).map(f64::from).map(mib).collect()), 0.5);
        assert!(grown(|minute| 10.0 + 0.05 * minute));
        assert!(!grown(|minute| 10.0 + minute.min(40.0)));
        assert!(!grown(|minute| if minute == 110.0 { 50.0 } else { 10.0 }));
    }
}
