//! `covey cell alert` and `covey task metrics`.

use api::{Call, calls, observe::monitoring::TaskMetrics};
use model::error::Refusal;

use crate::{
    args::observe::alerts::{Alert, Metrics},
    document,
    failure::Failure,
    jobfile, output,
    session::Session,
};

pub(crate) async fn alert(args: Alert, session: &Session) -> Result<(), Failure> {
    let (call, verb) = match args {
        Alert::Ls => return session.show(calls::ListAlerts {}, output::alerts).await,
        Alert::Set { file, owner } => {
            (Call::from(calls::SetAlerts { owner, document: jobfile::read_alerts(&file)?.into() }), "set")
        }
        Alert::Rm { rule: Some(rule), .. } => (Call::from(calls::RemoveRule { rule }), "removed"),
        Alert::Rm { receiver, .. } => {
            (Call::from(calls::RemoveReceiver { name: receiver.unwrap_or_default() }), "removed")
        }
    };
    session.out.print(&session.ask(call).await?, |done| output::alerts_changed(done, verb))
}

pub(crate) async fn metrics(args: Metrics, session: &Session) -> Result<(), Failure> {
    let Metrics { task, select } = args;
    let answer = session.ask(calls::ShowMetrics { job: task.job, index: task.index, select }).await?;
    match document::read::<TaskMetrics>(&answer)? {
        TaskMetrics { enabled: false, .. } => {
            let hint = "add this below its [task]: metrics = { http = \"/metrics\", port = \"http\" }";
            Err(Refusal::not_found("its job has no metrics", hint).into())
        }
        TaskMetrics { error: Some(why), items, .. } if items.is_empty() => Err(Refusal::failed(why).into()),
        _ => session.out.print(&answer, output::metrics),
    }
}

/// Describes the verb's action for error messages.
pub(crate) fn describe(args: &Alert) -> String {
    match args {
        Alert::Ls => "list alerts".into(),
        Alert::Set { file, .. } => format!("set the alerts of {}", file.display()),
        Alert::Rm { rule: Some(rule), .. } => format!("remove the rule {rule}"),
        Alert::Rm { .. } => "remove the receiver".into(),
    }
}
