//! `covey set`: reads a job's document from the cell, changes single values, and submits it by compare-and-set.

use api::{
    calls,
    documents::{change::Submitted, job::JobDetails},
};
use model::{error::ErrorCode, job::Job};

use super::{
    run::{print_notes, report},
    wait,
};
use crate::{
    args, document,
    failure::Failure,
    jobfile::{self, DocumentOverride, JobFile},
    output,
    session::Session,
};

pub(crate) async fn set(args: args::jobs::update::Set, session: &Session) -> Result<(), Failure> {
    let name = args.job.to_string();
    // The response includes the values of environment variables. They are hidden only when printed.
    let there: JobDetails = session.read(calls::ShowJob { job: args.job.clone() }).await?;
    there.check_settable(&name, output::current_user(), args.again)?;
    let old = Job::from_document(&there.document).ok();
    let JobFile { document, job } = jobfile::from_document(there.document, &name, &args.values)?;
    if job.name != args.job.name {
        let hint = "run a file with the new name, and stop this job";
        return Err(Failure::new(ErrorCode::Invalid, "the name of a job cannot change", Some(hint)));
    }
    // Keep the pinned digests where possible, because a tag may now point to a different image.
    let keep_images = !args.values.iter().any(DocumentOverride::is_image)
        && old.is_some_and(|old| job.images().is_subset(&old.images()));
    let owner = args.job.owner.clone();
    if args.dry_run {
        let call = calls::DiffJobs { documents: vec![document.into()], owner, keep_images };
        return session.show(call, output::diff).await;
    }
    let read = there.read;
    let again = args.again;
    let force = args.force;
    let call = calls::Run {
        document: document.into(),
        owner,
        create: false,
        read,
        keep_images,
        keep_origin: true,
        again,
        force,
    };
    let done = session.ask(call).await?;
    let submitted = document::read::<Submitted>(&done)?;
    print_notes(&submitted.notes);
    if !(args.wait && session.out.is_json()) {
        session.out.print(&done, |done| report(&name, done))?;
    }
    if args.wait {
        let target = wait::Target::of(&job, args.job, submitted.version);
        wait::until_settled([target], args.timeout, session).await?;
    }
    Ok(())
}
