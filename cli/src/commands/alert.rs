//! `covey alert` and `covey metrics`.

use placement::ledger::Refusal;
use wire::{Call, ChangeCall, ReadCall, monitoring::TaskMetrics};

use crate::{
    args::alert::{Alert, Metrics},
    document,
    failure::Failure,
    jobfile,
    names::JobDisplay,
    output::{self, Output},
    session::Session,
};

pub(super) async fn alert(args: Alert, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let (call, verb) = match args {
        Alert::Ls => return out.print(&session.ask(Call::Read(ReadCall::Alerts)).await?, output::alerts),
        Alert::Set { file, owner } => {
            (ChangeCall::SetAlerts { owner, document: jobfile::read_alerts(&file)? }, "set")
        }
        Alert::Rm { rule: Some(rule), .. } => (ChangeCall::RemoveRule { rule }, "removed"),
        Alert::Rm { receiver, .. } => {
            (ChangeCall::RemoveReceiver { name: receiver.unwrap_or_default() }, "removed")
        }
    };
    out.print(&session.ask(Call::Change(call)).await?, |done| output::alerts_changed(done, verb))
}

pub(super) async fn metrics(args: Metrics, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let Metrics { task, select } = args;
    let answer = session.ask(Call::Metrics { job: task.job, index: task.index, select }).await?;
    match document::read::<TaskMetrics>(&answer)? {
        TaskMetrics { enabled: false, .. } => {
            let hint = "add this below its [task]: metrics = { http = \"/metrics\", port = \"http\" }";
            Err(Refusal::new("not_found", "its job has no metrics", Some(hint)).into())
        }
        TaskMetrics { error: Some(why), items, .. } if items.is_empty() => {
            Err(Refusal::new("failed", why, None).into())
        }
        _ => out.print(&answer, output::metrics),
    }
}

/// What the verb does, for errors.
pub(super) fn describe(args: &Alert) -> String {
    match args {
        Alert::Ls => "list alerts".into(),
        Alert::Set { file, .. } => format!("set the alerts of {}", file.display()),
        Alert::Rm { rule: Some(rule), .. } => format!("remove the rule {}", JobDisplay(rule)),
        Alert::Rm { .. } => "remove the receiver".into(),
    }
}
