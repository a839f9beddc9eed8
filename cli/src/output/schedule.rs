//! The runs of a job with a schedule (`covey job`).

use placement::job::quantity::format_duration;
use wire::documents::schedule::JobSchedule;

use super::{
    full_name,
    job::version,
    optional,
    table::{RowStyle, Table, paragraph},
    text,
};

pub(super) fn schedule(owner: &str, schedule: &JobSchedule) -> String {
    let mut table = Table::fitting(&["RUN", "TIME", "STATE", ">TOOK", ">VERSION", "REASON"], false);
    for run in &schedule.runs {
        let took =
            optional(run.duration_ms.map(|ms| format_duration(if ms < 1000 { ms } else { ms - ms % 1000 })));
        let reason = optional(run.reason.as_deref().or(run.manual.then_some("started by hand")));
        let row = [
            full_name(owner, &run.job, None),
            text(&run.time),
            text(&run.state),
            took,
            version(run.version),
            reason,
        ];
        table.row(RowStyle::of_job(&run.state), row);
    }
    let mut out = format!("schedule \"{}\" in {}\n\n", text(&schedule.cron), text(&schedule.timezone));
    out += &table.render("no runs; `covey trigger JOB` starts one now");
    for times in &schedule.skipped {
        let to = if times.first == times.last { String::new() } else { format!(" to {}", times.last) };
        out += &paragraph(&text(format!("no run at {}{to}: {}", times.first, times.reason)));
    }
    out
}
