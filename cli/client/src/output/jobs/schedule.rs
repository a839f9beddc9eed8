//! The runs of a job with a schedule (`covey show`).

use api::documents::schedule::JobSchedule;
use model::job::quantity::format_duration;

use super::job::version;
use crate::output::{
    full_name, optional,
    table::{RowStyle, Table, paragraph},
    text,
};

pub(crate) fn schedule(owner: &str, schedule: &JobSchedule) -> String {
    let rounded = |ms| format_duration(if ms < 1000 { ms } else { ms - ms % 1000 });
    let table = Table::fitting(&schedule.runs, false)
        .style(|run| RowStyle::of_job(&run.state))
        .column("RUN", |run| full_name(owner, &run.job, None))
        .column("TIME", |run| text(&run.time))
        .column("STATE", |run| text(&run.state))
        .column(">TOOK", |run| optional(run.duration_ms.map(rounded)))
        .column(">VERSION", |run| version(run.version))
        .column("REASON", |run| optional(run.reason.as_deref().or(run.manual.then_some("started by hand"))));
    let mut out = format!("schedule \"{}\" in {}\n\n", text(&schedule.cron), text(&schedule.timezone));
    out += &table.render("no runs; `covey job trigger JOB` starts one now");
    for times in &schedule.skipped {
        let missed = match times.first == times.last {
            true => format!("no run at {}", times.first),
            false => format!("no runs between {} and {}", times.first, times.last),
        };
        out += &paragraph(&text(format!("{missed}: {}", times.reason)));
    }
    out
}
