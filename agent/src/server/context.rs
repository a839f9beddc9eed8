//! A request, together with everything that this node needs to handle it.

use std::sync::Arc;

use agent_member::cell::Cell;
use api::{Call, EventRecord, JobName, Request};
use host::clock;
use ledger::{Answer, Command, Entry, Ledger, RequestStamp};
use model::ids::{JobKey, Uid, Version};
use raft::ProposeError;
use wire::peer_request::{ForwardTarget, ForwardedRequest};

use super::{Services, change, forward::ForwardError, invalid};

/// The job that an entry refers to, and whether the entry changed anything.
type Done = (Option<(Uid, Version)>, bool);

#[derive(Clone)]
pub(super) struct Context<'a> {
    pub(super) services: &'a Services,
    pub(super) cell: &'a Cell,
    /// The request in the form in which it is forwarded to other nodes.
    pub(super) forwarded: ForwardedRequest,
    pub(super) stamp: RequestStamp,
}

impl<'a> Context<'a> {
    /// Creates the context for a request that originates on this node.
    pub(super) fn new(services: &'a Services, request: Request, stamp: RequestStamp) -> Self {
        let forwarded =
            ForwardedRequest { request, to: ForwardTarget::Placer, images: None, task: None, run: None };
        Context { services, cell: &services.cell, forwarded, stamp }
    }

    /// Returns a context for another call by the same client, with the same request ID.
    pub(super) fn with_call(&self, call: Call) -> Self {
        let mut other = self.clone();
        other.forwarded.request.call = call;
        other
    }

    pub(super) fn ledger(&self) -> Arc<Ledger> {
        self.cell.state()
    }

    /// The caller's name, for use in event texts.
    pub(super) fn by(&self) -> &str {
        &self.stamp.principal.0
    }

    pub(super) fn key(&self, job: &JobName) -> JobKey {
        change::key(&self.stamp, job)
    }

    /// Records an event that this request has caused.
    pub(super) fn record(&self, event: EventRecord) {
        self.services.journal.by(&self.stamp.principal, event);
    }

    /// Returns the remark about this request to append to the change's event. Call it before proposing the
    /// change.
    ///
    /// A retried request also gets an event, because the placer may have failed before it wrote the first
    /// one.
    pub(super) fn remark(&self) -> String {
        if self.ledger().previous_answer(&self.stamp).is_some() {
            return " (a repeated request, without new effect)".into();
        }
        let node = self.stamp.node.filter(|_| self.stamp.id.0.starts_with(web::PAGE_ID_PREFIX));
        node.map(|node| format!(" (from the page, through {})", self.cell.name(node))).unwrap_or_default()
    }

    /// Like `propose`, but also records the event if the command changed anything. Returns whether it did.
    pub(super) async fn commit(&self, command: Command, event: EventRecord) -> Result<bool, ForwardError> {
        let (_, changed) = self.propose(command).await?;
        if changed {
            self.record(event);
        }
        Ok(changed)
    }

    /// Commits the command if the principal is authorized for it.
    pub(super) async fn propose(&self, command: Command) -> Result<Done, ForwardError> {
        self.ledger().authorize(&self.stamp.principal, &command)?;
        let entry = Entry::new(Some(self.stamp.clone()), clock::now().wall_ms, command);
        match self.cell.ledger.propose(&entry).await {
            Ok(Answer::Done { job, changed, .. }) => Ok((job, changed)),
            Ok(Answer::Refused(rejection)) => Err(rejection.refusal().into()),
            Err(ProposeError::NotLeader { leader }) => Err(ForwardError::NotPlacer(leader)),
            Err(error @ (ProposeError::TooLarge { .. } | ProposeError::Encode(_))) => {
                Err(invalid(error).into())
            }
            // It is unknown whether the entry was committed. A retry with the same request id applies it once.
            Err(error) => Err(ForwardError::Broken(format!("its ledger could not commit it: {error}"))),
        }
    }
}
