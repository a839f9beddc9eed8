//! Requests about users, tokens, quota, secrets and the audit log. Rights are checked in
//! `request::authorization`.

mod audit_log;
mod http_keys;
pub(crate) mod node_limits;
mod quota;
pub(crate) mod secrets;
mod tokens;
mod users;

use agent_member::audit::Audit;
use api::{
    calls,
    documents::{Single, cell::Quotas},
    observe::audit::AuditEntry,
};
use host::clock;

use crate::{
    https::Site,
    request::{
        connection::Answered,
        context::Context,
        handler::{Client, DirectHandler, Responded, StreamHandler},
        read::{Query, ReadHandler, list},
        sink::Sink,
    },
};

impl ReadHandler for calls::ListUsers {
    type State = ();

    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_ledger(|seen, coverage| Ok(list(seen, coverage, users::list_users(&seen.ledger))))
    }
}

impl ReadHandler for calls::ListTokens {
    type State = ();

    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_ledger(|seen, coverage| Ok(list(seen, coverage, tokens::tokens(&seen.ledger))))
    }
}

impl ReadHandler for calls::ListQuotas {
    type State = ();

    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_state(|core| {
            let capacity = core.view().map(|(_, view)| view.capacity()).unwrap_or_default();
            Box::new(move |seen, coverage| {
                let document = Quotas {
                    as_of: clock::rfc3339(seen.now.wall_ms),
                    items: quota::list(&seen.ledger),
                    capacity,
                    promised: seen.ledger.promised(),
                    bounds: quota::all_bounds(&seen.ledger),
                };
                Ok(Single { coverage, document })
            })
        })
    }
}

impl DirectHandler for calls::CreateHttpKey {
    type State = Option<Site>;

    async fn respond(self, cx: &Context<'_>, https: &Option<Site>, client: Client<'_>) -> Responded<Self> {
        Ok(http_keys::new_key(cx.cell, https, client.caller, self.options)?)
    }
}

impl DirectHandler for calls::EndHttpKeys {
    type State = Option<Site>;

    async fn respond(self, _: &Context<'_>, https: &Option<Site>, client: Client<'_>) -> Responded<Self> {
        Ok(http_keys::end_keys(https, client.caller)?)
    }
}

impl StreamHandler<AuditEntry> for calls::ReadAudit {
    type State = Audit;

    async fn stream(
        self,
        cx: &Context<'_>,
        audit: &Audit,
        out: &mut Sink<'_, Self::Response, AuditEntry>,
    ) -> Answered {
        audit_log::show(cx.cell, audit, self.filter, self.follow, out).await
    }
}
