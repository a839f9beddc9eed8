//! The handlers of [`calls::AccessCall`].

use api::{
    calls,
    documents::{Single, cell::Quotas},
    observe::audit::AuditEntry,
};
use host::clock;

use crate::server::{
    Answered, Context, Decided, audit, cell,
    change::ChangeHandler,
    handler::{Client, DirectHandler, Responded, StreamHandler},
    http, metrics, quota,
    read::{Query, ReadHandler, list},
    sink::Sink,
};

impl ReadHandler for calls::ListUsers {
    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_ledger(|seen, coverage| Ok(list(seen, coverage, cell::principals(&seen.ledger))))
    }
}

impl ChangeHandler for calls::Grant {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        cell::grant(cx, &self.principal, &self.give, &self.take).await
    }
}

impl ChangeHandler for calls::RemoveUser {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        quota::remove_user(cx, &self.principal, self.login.clone()).await
    }
}

impl ReadHandler for calls::ListTokens {
    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_ledger(|seen, coverage| Ok(list(seen, coverage, quota::tokens(&seen.ledger))))
    }
}

impl ChangeHandler for calls::CreateToken {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        cell::token(cx, &self.hash, self.role, self.name.clone(), self.uses, self.ttl_ms).await
    }
}

impl ChangeHandler for calls::CreateMetricsToken {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        metrics::token(cx, &self.hash, self.ttl_ms).await
    }
}

impl ChangeHandler for calls::RemoveToken {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        quota::remove_token(cx, &self.id).await
    }
}

impl ReadHandler for calls::ListQuotas {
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

impl ChangeHandler for calls::SetQuota {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        quota::set(cx, &self.owner, self.band, self.limits.clone(), self.until_ms, self.force).await
    }
}

impl ChangeHandler for calls::RemoveQuota {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        quota::remove(cx, &self.owner, self.band).await
    }
}

impl ChangeHandler for calls::SetBounds {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        quota::set_bounds(cx, &self.owner, self.bounds).await
    }
}

impl DirectHandler for calls::CreateHttpKey {
    async fn respond(self, cx: &Context<'_>, client: Client<'_>) -> Responded<Self> {
        Ok(http::new_key(cx.services, client.caller, self.options)?)
    }
}

impl DirectHandler for calls::EndHttpKeys {
    async fn respond(self, cx: &Context<'_>, client: Client<'_>) -> Responded<Self> {
        Ok(http::end_keys(cx.services, client.caller)?)
    }
}

impl StreamHandler<AuditEntry> for calls::ReadAudit {
    async fn stream(self, cx: &Context<'_>, out: &mut Sink<'_, Self::Response, AuditEntry>) -> Answered {
        audit::show(cx.services, self.filter, self.follow, out).await
    }
}
