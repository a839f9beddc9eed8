//! `covey trigger`.

use wire::{Call, ChangeCall, JobName, documents::change::Changed};

use super::wait;
use crate::{
    args::update::Trigger,
    document,
    failure::Failure,
    names::JobDisplay,
    output::{Output, printable},
    session::Session,
};

pub(super) async fn trigger(args: Trigger, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let answer = session.ask(Call::Change(ChangeCall::Trigger { job: args.job.clone() })).await?;
    let done: Changed = document::read(&answer)?;
    let run = JobName { name: printable(&done.name).into_owned(), ..args.job };
    if !(args.wait && out.is_json()) {
        out.print(&answer, |_: &Changed| format!("started {}", JobDisplay(&run)))?;
    }
    if args.wait {
        let target = wait::Target::batch(run, done.version.unwrap_or_default());
        wait::until_settled(target, args.timeout, session, out).await?;
    }
    Ok(())
}
