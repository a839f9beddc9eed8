//! `covey cell recover`.

use std::io::{IsTerminal, Write, stderr, stdin};

use api::{
    Secret, calls,
    documents::cell::recovery::Trusted,
    recovery::{RecoverCall, Resolution},
};
use model::error::ErrorCode;

use crate::{
    args::cell::recovery::{Recover, RecoverVerb},
    failure::Failure,
    output::{self, printable},
    session::Session,
};

pub(crate) async fn recover(args: Recover, session: &Session) -> Result<(), Failure> {
    let Recover { verb, yes, off, new_authority } = args;
    match verb {
        Some(RecoverVerb::Trust { .. }) if !session.is_local() => {
            Err(Failure::local_only("`covey cell recover trust` changes the node on which it runs"))
        }
        Some(RecoverVerb::Trust { address, fingerprint, token }) => {
            let token = token.map(|given| crate::context::token::read(&given, "--token")).transpose()?;
            let secret = token.as_ref().map(|token| Secret(token.secret().to_owned()));
            let fingerprint = token.map(|token| token.cell.0).or(fingerprint).unwrap_or_default();
            let text = |done: &Trusted| format!("{} trusts the new authority", printable(&done.name));
            session.show(calls::Trust { address: address.to_string(), fingerprint, secret }, text).await
        }
        None => {
            let call = RecoverCall { dry_run: false, off: off.clone(), new_authority };
            match recover_cell(call, yes, session).await {
                Err(Failure::Refused(refusal))
                    if refusal.code == ErrorCode::HasMajority && !off.is_empty() =>
                {
                    session.show(calls::Resolve { verb: Resolution::Off, names: off }, output::resolved).await
                }
                done => done,
            }
        }
    }
}

async fn recover_cell(call: RecoverCall, yes: bool, session: &Session) -> Result<(), Failure> {
    if !yes {
        let planned =
            session.read(calls::Recover { options: RecoverCall { dry_run: true, ..call.clone() } }).await?;
        say!("{}", output::recovered(&planned).trim_end());
        confirm("Recover the cell?")?;
    }
    session.show(calls::Recover { options: call }, output::recovered).await
}

pub(crate) fn confirm(question: &str) -> Result<(), Failure> {
    if !stdin().is_terminal() {
        let message = "this needs a confirmation, and there is no terminal to ask on";
        return Err(Failure::new(ErrorCode::Invalid, message, Some("repeat the command with --yes")));
    }
    let mut answer = String::new();
    write!(stderr(), "{question} [y/N] ")
        .and_then(|()| stdin().read_line(&mut answer))
        .map_err(Failure::system("ask for the confirmation"))?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::new(ErrorCode::Interrupted, "it was not confirmed; nothing has changed", None)),
    }
}
