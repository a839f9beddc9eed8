//! The ten examples of `covey sql` over a generated history on five hosts, of which two have lost power. They are timed
//! when the cell has restored the copies of the other three; the slowest is also shown directly after the loss.
//! `test-vms/sql` writes the history, and computes the answers from it without SQL.

use std::process::Stdio;

use test_vms::{Error, Result};

use super::Cell;
use crate::report::{show_at_most, show_check};

const QUESTIONS: usize = 10;
const MAX_SECONDS: f64 = 2.0;

pub(crate) fn run(rows: usize) -> Result<bool> {
    let (cell, _) = Cell::up()?;
    let output = test_vms::sql::script(&cell, rows)?.stderr(Stdio::inherit()).output();
    let output = output.map_err(Error::context("run test-vms/sql/run.py"))?;
    let (mut met, mut equal, mut named) = (output.status.success(), 0, 0);
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let [name, seconds, is_equal, is_named] = line.split(' ').collect::<Vec<_>>()[..] else { continue };
        let seconds = seconds.parse().unwrap_or(f64::NAN);
        if name == "at-once" {
            println!("  {:28} {seconds:>7.1} s", "waste, at once after the loss");
            met &= show_check("  equal, and the dead are named", [is_equal, is_named] == ["True"; 2], "");
            continue;
        }
        met &= show_at_most(name, seconds, MAX_SECONDS, "s");
        equal += usize::from(is_equal == "True");
        named += usize::from(is_named == "True");
    }
    Ok(met
        & show_check("answers equal the reference", equal == QUESTIONS, &format!("{equal} of {QUESTIONS}"))
        & show_check("the dead nodes are named", named == QUESTIONS, &format!("{named} of {QUESTIONS}")))
}
