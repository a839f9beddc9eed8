//! Which verbs an API token, or a task that is limited to a stack, may use (PROTOCOL api-token, stack-limit).

use api::{
    access::{Action, Audited, Need, Verb},
    calls,
};
use ledger::Ledger;
use model::{error::Refusal, ids::Principal};

/// The verbs that name no single job. The ledger checks their jobs and secrets against the token's stack.
const CHECKED_BY_LEDGER: &[Verb] = &[
    calls::CopyStack::VERB,
    calls::RenewCopy::VERB,
    calls::RemoveCopy::VERB,
    calls::RunAll::VERB,
    calls::DiffJobs::VERB,
    calls::ShowStack::VERB,
    calls::Start::VERB,
    calls::SetSecret::VERB,
    calls::RemoveSecret::VERB,
];

/// The verbs that name a stack. Their handlers compare it with the token's stack.
const CHECKED_BY_HANDLER: &[Verb] = &[
    calls::ReportFollowing::VERB,
    calls::ShowSource::VERB,
    calls::ListVariables::VERB,
    calls::ChangeStack::VERB,
    calls::RollBackStack::VERB,
];

/// Checks an action of an API token or a limited task that the ledger knows.
pub(super) fn check_rights(ledger: &Ledger, token: &Principal, action: &Action) -> Result<(), Refusal> {
    let verb = action.verb;
    let has_stack = ledger.stack_limit(token).is_some();
    let denied = || ledger.outside_limit(token, format!("`covey {}`", verb.command()));
    if !may_use(verb, has_stack) {
        return Err(denied());
    }
    if ledger.api_token(token).is_some_and(|token| token.read_only) && !only_reads(verb) {
        let message = format!(
            "the API token `{}` is read-only, and may not use `covey {}`",
            token.name(),
            verb.command()
        );
        return Err(Refusal::denied(message, "create a token without --read-only"));
    }
    if verb == calls::UploadImage::VERB {
        // The only argument of an upload is the name of its image.
        return ledger.check_stack_image(token, &action.arguments);
    }
    if verb.need() == Need::Login {
        return Ok(());
    }
    if action.owner != token.owner() {
        return Err(ledger.outside_limit(token, format!("the jobs of `{}`", action.owner)));
    }
    match &action.job {
        Some(job) => ledger.check_stack_job(token, job),
        None if CHECKED_BY_HANDLER.contains(&verb) => Ok(()),
        None if has_stack && !CHECKED_BY_LEDGER.contains(&verb) => Err(denied()),
        None => Ok(()),
    }
}

/// Whether the verb changes nothing, and shows no more than the right `read.jobs` does.
pub(super) fn only_reads(verb: Verb) -> bool {
    verb.audited() == Audited::IfDenied && matches!(verb.need(), Need::Login | Need::Read)
}

/// A token has the verbs of a task, which exclude the creation of other credentials. It may also send images.
fn may_use(verb: Verb, has_stack: bool) -> bool {
    // Images and backups do not record their stack.
    if [calls::RemoveImage::VERB, calls::RestoreVolumes::VERB, calls::FetchBackup::VERB].contains(&verb) {
        return !has_stack;
    }
    verb.is_for_tasks() || [calls::PullImage::VERB, calls::UploadImage::VERB].contains(&verb)
}
