//! `covey user`, `covey user grant`, and `covey cell token ls|rm`.

pub(crate) mod context;
pub(crate) mod quota;
pub(crate) mod secrets;
pub mod token;

use api::{calls, documents::cell};
use model::ids::Principal;

use crate::{
    args::{access::TokenVerb, cell::Grant},
    document,
    failure::Failure,
    output,
    session::Session,
};

pub(super) async fn remove_user(
    name: String,
    login: Option<String>,
    session: &Session,
) -> Result<(), Failure> {
    let shown = if login.is_some() { output::login_removed } else { output::user_removed };
    let call = calls::RemoveUser { principal: Principal(name), login };
    session.show(call, shown).await
}

pub(super) async fn token(verb: TokenVerb, session: &Session) -> Result<(), Failure> {
    match verb {
        TokenVerb::Ls => session.show(calls::ListTokens {}, output::tokens).await,
        TokenVerb::Rm { id, with_nodes } => {
            let mut answer = session.ask(calls::RemoveToken { id }).await?;
            if with_nodes {
                // Remove the nodes one at a time, so that the cell keeps its quorum. If interrupted, running
                // the command again resumes the removal.
                let nodes = document::read::<cell::Removed>(&answer)?.nodes;
                for node in nodes.iter().cloned() {
                    session.ask(calls::RemoveNode { node, leaves: false, force: true }).await?;
                    answer["changed"] = true.into();
                }
            }
            session.out.print(&answer, |token| output::token_removed(token, with_nodes))
        }
    }
}

pub(super) async fn grant(args: Grant, session: &Session) -> Result<(), Failure> {
    let Grant { user, rights, revoke } = args;
    let give = rights.into_iter().collect();
    let take = revoke.into_iter().collect();
    session.show(calls::Grant { principal: Principal(user), give, take }, output::granted).await
}
