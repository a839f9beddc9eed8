//! `covey cell recover`.

use api::{
    Secret, calls,
    documents::cell::recovery::Trusted,
    recovery::{RecoverCall, Resolution},
};
use model::error::ErrorCode;

use crate::{
    args::cell::recovery::{Recover, RecoverVerb},
    failure::Failure,
    input::question::confirm,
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
