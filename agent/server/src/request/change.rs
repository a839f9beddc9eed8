//! Requests that change something. Each change becomes one ledger entry, and is acknowledged when the entry
//! is committed.

use std::time::Duration;

use agent_member::cell::Cell;
use api::{
    Envelope,
    calls::{Declaration, NamedImages, route},
};
use futures_util::future::BoxFuture;
use model::error::Refusal;
use raft::Role;
use tokio::time::timeout;

use super::{
    authorization,
    connection::{Decided, Out, Stopped},
    context::Context,
    encoded::Encoded,
    forward::{ForwardError, forward_with_retry},
    pace::is_tenant,
};

/// Handles a call that changes the ledger.
pub(crate) trait ChangeHandler: Declaration<Route = route::Change> {
    /// What [`Self::receive`] needs besides the context, or `()`.
    type State: Sync + 'static;

    /// Commits the change. Runs on the placer, which has already checked the right that the call declares.
    fn decide(&self, cx: &Context<'_>) -> impl Future<Output = Decided<Self::Response>> + Send;

    /// Runs on the node that receives the call. Override it to do something before or after [`submit`].
    fn receive(
        self,
        cx: Context<'_>,
        _: &Self::State,
        _: &mut Out,
    ) -> impl Future<Output = Result<Encoded<Self::Response>, Stopped>> + Send {
        async move { Ok(submit(cx, self).await?) }
    }
}

/// Forwards the change to the placer, which may be this node. The request keeps the id and the user of `cx`.
pub(crate) async fn submit<C: ChangeHandler>(
    mut cx: Context<'_>,
    call: C,
) -> Result<Encoded<C::Response>, Refusal> {
    cx.forwarded.request.call = call.clone().into();
    // This node applies the entry even if another one proposes it.
    if let NamedImages::OfJobs(documents) = call.images() {
        cx.share_jobs(&documents);
    }
    let here = || decide(&cx, &call);
    // As a trait object, so that the retry loop is compiled once instead of once for each call.
    let here: &(dyn Fn() -> _ + Sync) = &here;
    forward_with_retry(cx.cell, &cx.forwarded, here).await.map(Encoded::cast)
}

/// Commits the change if this node is the leader. `call` must be the call of the request in `cx`.
pub(crate) fn decide<'a>(
    cx: &'a Context<'a>,
    call: &'a impl ChangeHandler,
) -> BoxFuture<'a, Decided<Encoded>> {
    Box::pin(async move {
        check_is_leader(cx.cell).await?;
        let action = cx.forwarded.request.call.action(cx.stamp.principal.owner());
        authorization::check_rights(&cx.ledger(), &cx.stamp.principal, &action)?;
        check_reserve(cx)?;
        let _sealing =
            if call.uses_sealed_values() { Some(cx.identity.sealing().read().await) } else { None };
        let document = call.decide(cx).await?;
        let frozen = agent_core::explain::documents::frozen(&cx.ledger());
        Ok(Encoded::new(Envelope::of_change(document, frozen)).cast())
    })
}

/// Keeps the rest of the ledger's reserve on a full disk for admins and for covey itself.
fn check_reserve(cx: &Context<'_>) -> Result<(), Refusal> {
    if is_tenant(&cx.ledger(), &cx.stamp.principal) && cx.cell.ledger.is_reserve_low() {
        let message = "the placer's disk is full, so the ledger accepts only changes by admins";
        return Err(Refusal::over_quota(
            message,
            "ask an admin to free some space; `covey why` names the node",
        ));
    }
    Ok(())
}

/// How long to wait until a new leader acts as placer. Before that, it may not have applied all entries that
/// earlier leaders committed.
const PLACER_START_TIMEOUT: Duration = Duration::from_secs(1);

/// Checks that this node is the leader. Another node's ledger can be outdated, so it must not decide which
/// jobs exist or which principals may change them.
async fn check_is_leader(cell: &Cell) -> Result<(), ForwardError> {
    let me = cell.me();
    let placer = cell.placer().filter(|node| *node != me);
    if placer.is_some() || matches!(*cell.ledger.role().borrow(), Role::Follower { .. }) {
        return Err(ForwardError::NotPlacer(placer));
    }
    let mut acting = cell.acting();
    let acts = acting.wait_for(|acting| acting.is_some_and(|acting| acting.node == me));
    // After a timeout, the ledger proposal reports the reason.
    let _ = timeout(PLACER_START_TIMEOUT + cell.commit_allowance(), async { drop(acts.await) }).await;
    Ok(())
}
