//! `covey grant`.

use placement::ids::Principal;
use serde::Deserialize;
use wire::{Call, ChangeCall, ReadCall, documents::cell::User};

use crate::{
    args::cell::Grant,
    document,
    failure::Failure,
    output::{self, Output},
    session::Session,
};

pub(super) async fn grant(args: Grant, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let Grant { user, rights, revoke } = args;
    match user {
        Some(user) if !rights.is_empty() || !revoke.is_empty() => {
            let (give, take) = (rights.into_iter().collect(), revoke.into_iter().collect());
            let call = Call::Change(ChangeCall::Grant { principal: Principal(user), give, take });
            out.print(&session.ask(call).await?, output::granted)
        }
        user => {
            let mut list = session.ask(Call::Read(ReadCall::Principals)).await?;
            if let Some(name) = user {
                document::retain(&mut list, |item| {
                    User::deserialize(item).is_ok_and(|user| user.name == name)
                });
            }
            out.print(&list, output::users)
        }
    }
}
