//! A controller's batch of twenty workers, while the placer and the controller's own node lose power.

use test_vms::Result;
use test_vms::controller::batch_under_faults;

use super::Cell;
use crate::report::{Series, millis, show_check};

pub(crate) fn run(count: usize) -> Result<bool> {
    let (cell, _) = Cell::up()?;
    let (mut done, mut once, mut found) = (0, 0, Series::default());
    for round in 0..count {
        let outcome = batch_under_faults(&cell, &format!("batch{round}"))?;
        done += usize::from(outcome.is_done);
        once += usize::from(outcome.ran_once);
        found.push(outcome.found_after);
        outcome.crashed.iter().try_for_each(|host| cell.boot(host, None))?;
        cell.wait_whole()?;
    }
    let (median, worst) = (millis(found.median()), millis(found.worst()));
    println!(
        "  (from the power loss until the moved controller has found its batch: median {median}, worst {worst})"
    );
    let all =
        |what, number: usize| show_check(what, number == count, &format!("{number} of {count}; goal: all"));
    Ok(all("the batch is done and removed", done) & all("it was submitted once", once))
}
