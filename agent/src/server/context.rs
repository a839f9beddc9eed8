//! A request, with all that this node needs to answer it.

use std::sync::Arc;

use host::clock;
use ledger::ProposeError;
use placement::{
    ids::{JobKey, Uid, Version},
    ledger::{Answer, Command, Entry, Ledger, RequestStamp},
};
use wire::{
    Call, EventRecord, JobName, Request,
    peer_request::{ForwardTarget, ForwardedRequest},
};

use super::{Services, change, forward::ForwardError, invalid};
use crate::cell::Cell;

/// The job that an entry is about, and whether it has changed something.
type Done = (Option<(Uid, Version)>, bool);

#[derive(Clone)]
pub(super) struct Context<'a> {
    pub(super) services: &'a Services,
    pub(super) cell: &'a Cell,
    /// The request as other nodes get it.
    pub(super) forwarded: ForwardedRequest,
    pub(super) stamp: RequestStamp,
}

impl<'a> Context<'a> {
    /// A request that begins on this node.
    pub(super) fn new(services: &'a Services, request: Request, stamp: RequestStamp) -> Self {
        let forwarded =
            ForwardedRequest { request, to: ForwardTarget::Placer, images: None, task: None, run: None };
        Context { services, cell: &services.cell, forwarded, stamp }
    }

    /// Another call of the same client, with the same id.
    pub(super) fn with_call(&self, call: Call) -> Self {
        let mut other = self.clone();
        other.forwarded.request.call = call;
        other
    }

    pub(super) fn ledger(&self) -> Arc<Ledger> {
        self.cell.state()
    }

    /// Who asks, for the texts of events.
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

    /// What the event of a change says about its request. To be called before the change is proposed. A repeated request has an event
    /// too, since the placer may have failed before it wrote the first.
    pub(super) fn remark(&self) -> String {
        if self.ledger().previous_answer(&self.stamp).is_some() {
            return " (a repeated request, without new effect)".into();
        }
        let node = self.stamp.node.filter(|_| self.stamp.id.0.starts_with(web::PAGE_ID_PREFIX));
        node.map(|node| format!(" (from the page, through {})", self.cell.name(node))).unwrap_or_default()
    }

    /// Like [`Self::propose`], and records the event if the command has changed something. Returns whether it has.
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
