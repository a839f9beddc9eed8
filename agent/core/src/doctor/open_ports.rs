//! Jobs whose ports are open although nobody has asked for that: they are older than closed ports (PROTOCOL 220).

use placement::{
    job::Job,
    ledger::{JobRecord, Ledger},
};

use super::{Finding, list, note};

pub(super) fn of_old_jobs(ledger: &Ledger) -> Option<Finding> {
    let has_ports =
        |job: Job| !job.task.ports.is_empty() || job.overrides.values().any(|task| !task.ports.is_empty());
    let is_open = |record: &JobRecord| {
        !record.closed_by_default
            && !record.is_ended()
            && record.run.is_none()
            && record.job().is_ok_and(has_ports)
    };
    let jobs: Vec<String> =
        ledger.jobs.iter().filter(|(_, record)| is_open(record)).map(|(job, _)| job.to_string()).collect();
    let first = jobs.first()?;
    let text = format!("the ports of {} are open, as they were before the upgrade", list(&jobs));
    let means = "everybody who reaches a node can connect to these tasks; new jobs answer only the cell";
    let hint = format!(
        "covey set {first} public=false closes a job without a restart; for clients outside the cell put public = true into its file"
    );
    Some(note("open_ports", Vec::new(), text, means, &hint))
}
