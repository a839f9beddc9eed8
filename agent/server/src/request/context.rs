//! A request, together with everything that this node needs to handle it.

use std::{collections::BTreeMap, sync::Arc};

use agent_control::{errors::invalid, survey::Surveyor};
use agent_core::network::domains::admission;
use agent_member::{
    cell::Cell,
    handles::{Handles, placer_handle::PlacerHandle},
    identity::IdentityHandle,
    journal::Journal,
    secrets,
};
use api::{Call, EventRecord, JobDocument, JobName, Request};
use host::clock;
use ledger::{Answer, Command, Entry, Ledger, RequestStamp, SecretRecord, Submissions};
use model::{
    error::Refusal,
    ids::{JobKey, RequestId, Uid, Version},
    job::name::is_label,
};
use raft::ProposeError;
use ring::digest::{SHA256, digest};
use wire::peer_request::{ForwardTarget, ForwardedRequest};

use super::forward::ForwardError;

/// The job that an entry refers to, and whether the entry changed anything.
type Done = (Option<(Uid, Version)>, bool);

/// What any request needs in order to be authorized, forwarded to the placer, or served without one.
#[derive(Clone)]
pub struct Common {
    pub(crate) cell: Cell,
    pub(crate) journal: Journal,
    pub(crate) identity: IdentityHandle,
    pub(crate) placer: PlacerHandle,
    pub(crate) surveyor: Arc<Surveyor>,
}

impl Common {
    /// Clones the handles that all requests share.
    pub fn new(handles: &Handles, surveyor: Arc<Surveyor>) -> Self {
        Common {
            cell: handles.cell.clone(),
            journal: handles.journal.clone(),
            identity: handles.identity.clone(),
            placer: handles.placer.clone(),
            surveyor,
        }
    }
}

/// A request, and the handles of [`Common`] that every handler may use.
#[derive(Clone)]
pub(crate) struct Context<'a> {
    pub(crate) cell: &'a Cell,
    pub(crate) journal: &'a Journal,
    pub(crate) identity: &'a IdentityHandle,
    pub(crate) placer: &'a PlacerHandle,
    pub(crate) surveyor: &'a Surveyor,
    /// The request in the form in which it is forwarded to other nodes.
    pub(crate) forwarded: ForwardedRequest,
    pub(crate) stamp: RequestStamp,
}

impl<'a> Context<'a> {
    /// Creates the context for a request that originates on this node.
    pub(crate) fn new(common: &'a Common, request: Request, stamp: RequestStamp) -> Self {
        Context::forwarded(common, for_placer(request), stamp)
    }

    /// Creates the context for a request that another node has forwarded.
    pub(crate) fn forwarded(common: &'a Common, forwarded: ForwardedRequest, stamp: RequestStamp) -> Self {
        let Common { cell, journal, identity, placer, surveyor } = common;
        Context { cell, journal, identity, placer, surveyor, forwarded, stamp }
    }

    /// Returns a context for a separate request that this node makes while it handles the current one.
    pub(crate) fn for_request(&self, request: Request, stamp: RequestStamp) -> Self {
        Context { forwarded: for_placer(request), stamp, ..*self }
    }

    /// Returns a context for another call by the same client, with the same request ID.
    pub(crate) fn with_call(&self, call: Call) -> Self {
        let mut other = self.clone();
        other.forwarded.request.call = call;
        other
    }

    pub(crate) fn ledger(&self) -> Arc<Ledger> {
        self.cell.state()
    }

    /// The ledger as if it already had the secrets that a release sets. The routes of the same release may use them.
    pub(crate) fn ledger_with_secrets_of(&self, command: &Command) -> Arc<Ledger> {
        let mut ledger = self.ledger();
        let Command::Submit(Submissions { jobs, release: Some(release), .. }) = command else {
            return ledger;
        };
        let Some(first) = jobs.first() else { return ledger };
        for new in &release.secrets {
            let record = SecretRecord {
                version: 1,
                index: 0,
                at_ms: 0,
                by: None,
                bytes: new.bytes,
                sealed: new.sealed.clone(),
                by_run: true,
                earlier: Vec::new(),
            };
            Arc::make_mut(&mut ledger).secrets.insert(&first.job.sibling(&new.name), record);
        }
        ledger
    }

    /// The caller's name, for use in event texts.
    pub(crate) fn by(&self) -> &str {
        &self.stamp.principal.0
    }

    pub(crate) fn key(&self, job: &JobName) -> JobKey {
        job_key(&self.stamp, job)
    }

    /// Records an event that this request has caused.
    pub(crate) fn record(&self, event: EventRecord) {
        self.journal.by(&self.stamp.principal, event);
    }

    /// Returns the remark about this request to append to the change's event. Call it before proposing the
    /// change.
    ///
    /// A retried request also gets an event, because the placer may have failed before it wrote the first
    /// one.
    pub(crate) fn remark(&self) -> String {
        if self.ledger().previous_answer(&self.stamp).is_some() {
            return " (a repeated request, without new effect)".into();
        }
        let node = self.stamp.node.filter(|_| self.stamp.id.0.starts_with(web::PAGE_ID_PREFIX));
        node.map(|node| format!(" (from the page, through {})", self.cell.name(node))).unwrap_or_default()
    }

    /// Like `propose`, but also records the event if the command changed anything. Returns whether it did.
    pub(crate) async fn commit(&self, command: Command, event: EventRecord) -> Result<bool, ForwardError> {
        let (_, changed) = self.propose(command).await?;
        if changed {
            self.record(event);
        }
        Ok(changed)
    }

    /// Passes the jobs that are already parsed to this node's ledger, which needs them to apply their submission.
    pub(crate) fn share_jobs(&self, documents: &[&JobDocument]) {
        for document in documents {
            if let Some(job) = document.cached_job() {
                self.cell.ledger.share_job(document.json(), job);
            }
        }
    }

    /// Commits the command if the principal is authorized for it.
    pub(crate) async fn propose(&self, command: Command) -> Result<Done, ForwardError> {
        self.propose_jobs(command, &[]).await
    }

    /// Like [`Self::propose`], for a command that submits `documents`. They are not parsed again to authorize or apply it.
    pub(crate) async fn propose_jobs(
        &self,
        command: Command,
        documents: &[&JobDocument],
    ) -> Result<Done, ForwardError> {
        let by_name: BTreeMap<_, _> =
            documents.iter().map(|document| (document.json()["name"].as_str(), document)).collect();
        self.ledger().authorize_parsed(&self.stamp.principal, &command, &|json| {
            by_name.get(&json["name"].as_str()).filter(|document| document.json() == json)?.job().ok()
        })?;
        admission::check_routes(&self.ledger_with_secrets_of(&command), &command.documents(), |sealed| {
            secrets::open(self.identity, sealed).ok()
        })?;
        self.share_jobs(documents);
        let now_ms = clock::now().wall_ms;
        // A repeated request gets its earlier response from the ledger.
        if !self.forwarded.request.confirmed && self.ledger().previous_answer(&self.stamp).is_none() {
            self.ledger().check_no_downgrade(now_ms, &command)?;
        }
        let entry = Entry::new(Some(self.stamp.clone()), now_ms, command);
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

fn for_placer(request: Request) -> ForwardedRequest {
    ForwardedRequest { request, to: ForwardTarget::Placer, images: None, task: None, run: None, rights: None }
}

/// Returns the owner of a new job: the one named in the request, or else the caller.
pub(crate) fn owner_of(stamp: &RequestStamp, named: Option<&String>) -> Result<String, Refusal> {
    match named {
        Some(owner) if !is_label(owner) => {
            let what = format_args!("`{}` cannot own a job", owner.escape_debug());
            Err(Refusal::invalid(what).with_hint("an owner's name may contain only letters, digits and `-`"))
        }
        _ => Ok(named.map_or(stamp.principal.owner(), String::as_str).into()),
    }
}

/// The full key of a job. A name without an owner is a job of the requesting principal.
pub(crate) fn job_key(stamp: &RequestStamp, job: &JobName) -> JobKey {
    job.key(stamp.principal.owner())
}

/// Derives the request ID for one part of a request. An ID that would be too long is replaced by its hash.
pub(crate) fn part_id(request: &RequestId, part: &str) -> RequestId {
    let id = format!("{}-{part}", request.0);
    let fits = id.len() <= RequestId::MAX_BYTES;
    RequestId(if fits { id } else { api::hex(digest(&SHA256, id.as_bytes()).as_ref()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_a_request_with_the_longest_id_have_valid_ids_of_their_own() {
        let id = |end: &str, part| part_id(&RequestId("x".repeat(RequestId::MAX_BYTES - 1) + end), part);
        assert!(id("a", "vote-kept").0.len() <= RequestId::MAX_BYTES);
        assert_ne!(id("a", "vote"), id("a", "remove"));
        assert_ne!(id("a", "vote"), id("b", "vote"));
        assert_eq!(part_id(&RequestId("7".into()), "drain").0, "7-drain");
    }
}
