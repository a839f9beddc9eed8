//! Benchmarks one placer with sessions to many nodes. It runs the `agent` crate's `many_agents` example,
//! whose documentation explains which parts are real.

use test_vms::Result;

use crate::examples::Figures;
use crate::report::{Row, Unit, number};

const MAX_FAIL_OVER_SECONDS: f64 = 3.0;
/// The example adds two tasks during the fail-over. Any further offer would disturb a running task.
const NEW_TASKS: f64 = 2.0;

pub(crate) fn run(count: usize) -> Result<Vec<Row>> {
    let figures = Figures::of("many_agents", &[&count.to_string()])?;
    let nodes = format!("{} nodes", number(count as f64));
    let row = |what: &str, name: &str, unit| Row::new(format!("{nodes}: {what}"), figures.get(name), unit);
    Ok(vec![
        row("CPU of the placer", "placer_percent", Unit::Percent)
            .against("another voter", figures.get("voter_percent")),
        row("connections of each voter", "connections", Unit::Count).at_least(count as f64),
        row("sessions that end in the steady state", "new_sessions", Unit::Count).at_most(0.0),
        row("from the loss of the placer to the next accepted change", "accepted_s", Unit::Seconds),
        row("from the loss of the placer until its successor acts on all jobs", "acts_s", Unit::Seconds)
            .at_most(MAX_FAIL_OVER_SECONDS),
        Row::new(
            format!("{nodes}: running tasks that the successor places again"),
            figures.get("fail_over_offers") - NEW_TASKS,
            Unit::Count,
        )
        .at_most(0.0),
        row("from the loss of a tenth of them until their tasks run elsewhere", "replaced_s", Unit::Seconds),
        row("elections during that loss", "loss_elections", Unit::Count),
    ])
}
