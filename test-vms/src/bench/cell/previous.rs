//! `cell-submit` with this version and with the previous release, alternately.
//!
//! Two cells of one version can differ by several percent. So there are several pairs of cells, created in both orders.

use std::path::PathBuf;

use test_vms::lab::LabConfig;
use test_vms::{Error, Result, scratch};

use super::{Cell, HOSTS, lab_config};
use crate::peers;
use crate::report::{Series, show_ratio};

const TASKS: [usize; 2] = [1, 50];
/// In each cell: twice through each host.
const ROUNDS: usize = 2 * HOSTS as usize;

pub(crate) fn run(pairs: usize) -> Result<bool> {
    let missing = || Error::Missing("COVEY_PREVIOUS is not set: use `make bench NAME=previous`".into());
    let previous = PathBuf::from(std::env::var_os("COVEY_PREVIOUS").ok_or_else(missing)?);
    let name = format!("{}-{}", peers::LAB_PREFIX, std::process::id());
    let mut takes = TASKS
        .map(|tasks| ["this version", "previous release"].map(|of| Series::new(format!("{of}, {tasks}"))));
    for pair in 0..pairs {
        let mut configs = [(0, lab_config()?), (1, LabConfig::new(&name, HOSTS, previous.clone()))];
        configs.rotate_left(pair % 2);
        let mut cells = Vec::new();
        for (version, config) in configs {
            let (cell, _) = Cell::create(config, scratch()?)?;
            cell.spread_image()?;
            cells.push((version, cell));
        }
        for round in 0..ROUNDS {
            for (tasks, series) in TASKS.into_iter().zip(&mut takes) {
                let (through, job) =
                    (format!("h{}", round % HOSTS as usize + 1), format!("s{tasks}-{round}"));
                for (version, cell) in &cells {
                    series[*version].push(cell.run(&through, &job, tasks)?);
                    cell.stop(&through, &job)?;
                }
            }
            cells.reverse();
        }
    }
    Ok(takes.iter().fold(true, |met, series| met & show_ratio(series, 1.0)))
}
