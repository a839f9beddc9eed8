//! Verbs that change a job and return once the change is committed: stop, restart, rm, scale.

use api::{
    Call, JobName, calls,
    documents::change::{Changed, StoppedHere},
    selector::Selector,
};
use model::error::ErrorCode;
use serde_json::json;

use crate::{
    args::jobs::select::{Restart, Rm, Scale, Start, Stop, Targets},
    commands::volumes::removal::Removal,
    failure::Failure,
    output::{counted, current_user, printable},
    session::Session,
    values::names::Target,
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Stop,
    Restart,
    Remove,
    RemoveWithVolumes,
}

impl Action {
    /// Returns the request, the message for when it changes something, and the message for when it does not.
    fn on(self, target: &Target) -> (Call, String, String) {
        let Target { job, index } = target.clone();
        let (call, what, same) = match self {
            Action::Stop => (Call::from(calls::Stop { job, index }), "stopping", "already stopped"),
            Action::Restart => (Call::from(calls::Restart { job, index }), "restarting", "restarting"),
            Action::Remove | Action::RemoveWithVolumes => {
                (Call::from(calls::DeleteJob { job }), "removed", "removed")
            }
        };
        (call, format!("{target} is {what}"), format!("{target} is {same}"))
    }

    /// What happens to the job's volumes, as the end of a sentence.
    fn about_volumes(self, done: &Changed) -> &'static str {
        match done.keeps_volumes && self != Action::RemoveWithVolumes {
            true => "; its volumes are kept (`covey volume ls` lists them)",
            false => "",
        }
    }
}

/// `covey stop`. With `here`, stops only the copies on this node and bypasses the placer.
pub(crate) async fn stop(Stop { targets, here }: Stop, session: &Session) -> Result<(), Failure> {
    let Some(target) = targets.target.clone().filter(|_| here) else {
        return each(Action::Stop, targets, session).await;
    };
    if !session.is_local() {
        return Err(Failure::local_only("`covey stop --here` stops tasks on the node on which it runs"));
    }
    let call = calls::StopHere { job: target.job.clone(), index: target.index };
    let json = session.out.is_json();
    let progress = |what: &str, done, total| {
        if !json {
            say!("covey: {}: {done} of {total}", printable(what));
        }
    };
    let done = session.ask_with_progress(call, progress).await?;
    session.out.print(&done, |done: &StoppedHere| {
        let node = printable(&done.node);
        format!(
            "{target} is stopped on {node}\nthe job is unchanged: it can start on {node} again when a placer is available"
        )
    })
}

pub(crate) async fn restart(args: Restart, session: &Session) -> Result<(), Failure> {
    each(Action::Restart, args.targets, session).await
}

pub(crate) async fn start(args: Start, session: &Session) -> Result<(), Failure> {
    each(Action::Restart, args.targets, session).await
}

/// `covey rm`. The volumes are deleted last, so that they stay if a job cannot be removed.
pub(crate) async fn remove(Rm { targets, data }: Rm, session: &Session) -> Result<(), Failure> {
    if !data.volumes {
        return each(Action::Remove, targets, session).await;
    }
    let selected = match (&targets.target, &targets.selector) {
        (None, Some(selector)) => selected(Action::Remove, selector, session).await?,
        (target, _) => target.iter().cloned().collect(),
    };
    let jobs: Vec<JobName> = selected.into_iter().map(|target| target.job).collect();
    let removal = Removal::of_jobs(&jobs, None, data.yes, session).await?;
    each(Action::RemoveWithVolumes, targets, session).await?;
    removal.carry_out_and_tell(session).await
}

/// Applies the action to the given job or task, or to every selected job. If one job is refused, the others
/// are still changed.
pub(crate) async fn each(action: Action, targets: Targets, session: &Session) -> Result<(), Failure> {
    if let Some(target) = &targets.target {
        let (call, what, same) = action.on(target);
        let text = |done: &Changed| {
            format!("{}{}", if done.changed { &what } else { &same }, action.about_volumes(done))
        };
        return session.out.print(&session.ask(call).await?, text);
    }
    let Some(selector) = &targets.selector else { return Ok(()) };
    let mut items = Vec::new();
    let mut wrong = 0;
    for target in selected(action, selector, session).await? {
        let (call, what, _) = action.on(&target);
        let (item, line) = match session.ask(call).await {
            Ok(done) => {
                let line = what + action.about_volumes(&crate::document::read(&done)?);
                (done, line)
            }
            Err(Failure::Refused(refusal)) => {
                wrong += 1;
                let owner = target.job.owner.as_deref().unwrap_or(current_user());
                let line = format!("{target} is not changed: {}", refusal.message);
                (json!({"job": target.job.name, "owner": owner, "error": refusal}), line)
            }
            Err(other) => return Err(other),
        };
        if session.out.is_json() { items.push(item) } else { session.out.print_text(&printable(&line))? }
    }
    if session.out.is_json() {
        session.out.print_json(&json!({"items": items}))?;
    }
    if wrong == 0 { Ok(()) } else { Err(Failure::JobsNotChanged { wrong }) }
}

/// Returns the jobs that match `selector`. Anyone can put any label on their jobs, so other owners' jobs
/// match only if the selector names an owner.
async fn selected(action: Action, selector: &Selector, session: &Session) -> Result<Vec<Target>, Failure> {
    let removes = matches!(action, Action::Remove | Action::RemoveWithVolumes);
    let mut targets = Vec::new();
    for job in crate::commands::observe::show::select(selector, session).await? {
        let is_wanted = job.has_ended() == removes;
        let owner = Some(job.owner).filter(|owner| owner != current_user());
        if is_wanted && (owner.is_none() || selector.names_owner()) {
            targets.push(Target { job: JobName { owner, name: job.name }, index: None });
        }
    }
    if targets.is_empty() {
        let which = if removes { "has ended" } else { "is active" };
        let hint = format!(
            "`covey jobs --all -l '{selector}'` lists them; for those of another owner add ,owner=NAME"
        );
        return Err(Failure::new(ErrorCode::NotFound, format!("no such job {which}"), Some(&hint)));
    }
    Ok(targets)
}

/// Sends `call`, and prints `what` if it changed something or `same` if it did not.
async fn change(call: impl Into<Call>, what: &str, same: &str, session: &Session) -> Result<(), Failure> {
    let done = session.ask(call).await?;
    session.out.print(&done, |done: &Changed| if done.changed { what.to_owned() } else { same.to_owned() })
}

pub(crate) async fn scale(Scale { job, count }: Scale, session: &Session) -> Result<(), Failure> {
    let tasks = counted(count, "task");
    let what = format!("{job} is scaled to {tasks}");
    let same = format!("{job} already has {tasks}");
    change(calls::Scale { job, count, read: None }, &what, &same, session).await
}
