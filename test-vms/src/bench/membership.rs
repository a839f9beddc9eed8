//! Membership without agents: runs the example program `figures` of the crate `gossip`.

use std::time::Duration;

use test_vms::{Error, Result};

use crate::report::{Series, show, show_at_most, show_check};

const MAX_DETECTION: Duration = Duration::from_millis(1500);
const SERF_RESULT: Duration = Duration::from_millis(9400);
const MAX_BYTES_PER_SECOND: f64 = 500.0;
const MEMBERS: &str = "50";
const MANY: &str = "2000";

/// Time until all members know of a failure. The members are real endpoints in one process; one after another stops
/// answering.
pub(crate) fn failure_detection(count: usize) -> Result<bool> {
    let mut series = Series::new(format!("covey, {MEMBERS} in one process"));
    for seconds in figures(&["death", MEMBERS, &count.to_string()])? {
        series.push(Duration::from_secs_f64(seconds));
    }
    Ok(show(&[series, Series::known_result("Serf", SERF_RESULT)], MAX_DETECTION))
}

/// Network traffic of a member in a stable cell, in bytes per second; and deaths, in virtual time.
pub(crate) fn traffic(_: usize) -> Result<bool> {
    let mut met = true;
    for members in [MEMBERS, MANY] {
        let [payload, one, tenth, wrong] = figures(&["simulated", members])?[..] else {
            return Err(invalid_output());
        };
        met &= show_at_most(&format!("payload, simulated {members}"), payload, MAX_BYTES_PER_SECOND, "B/s");
        println!(
            "  all know of a death after {one} s (median); of a tenth that dies at once after {tenth} s"
        );
        met &= show_check("no live member was declared dead", wrong == 0.0, &wrong.to_string());
    }
    let [wire] = figures(&["wire", MEMBERS])?[..] else { return Err(invalid_output()) };
    println!(
        "  {:28} {wire:>7.1} B/s   including QUIC, UDP and handshakes",
        format!("on the wire, {MEMBERS}")
    );
    Ok(met)
}

/// Runs gossip's program in its own network namespace and returns the numbers that it prints, one a line.
fn figures(args: &[&str]) -> Result<Vec<f64>> {
    let stdout = crate::peers::in_own_network("figures", args)?;
    Ok(stdout.lines().filter_map(|line| line.trim().parse().ok()).collect())
}

fn invalid_output() -> Error {
    Error::Missing("gossip's example `figures` did not print a number".to_owned())
}
