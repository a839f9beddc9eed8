//! Takes a request through its steps: read it within the limits, authorize it, run its handler, and write the
//! audit log.

pub mod peers;
mod route;
pub(crate) mod state;

use agent_member::join::removed;
use api::{Call, Request, access::Audited, calls::route::Kind};
use gossip::{frame::FrameError, parts::Part, transport::Stream};
use ledger::{Ledger, RequestStamp};
use model::{
    error::Refusal,
    ids::{JobKey, Principal, RequestId},
    util::text::nearest,
};
use ring::digest::{SHA256, digest};
use tracing::{Instrument, info_span};
use web::Caller;

use self::{route::Dispatch, state::Server};
use crate::request::{
    audit, authorization,
    connection::{Incoming, Out, Stopped, finish, finish_stream},
    context::Context,
    limits::admit,
    on_worker, pace,
};

/// Serves one request from the network. `principal` is the subject of the client's certificate, `key` the hash of its key.
pub async fn serve_remote(
    stream: Stream,
    principal: Principal,
    key: String,
    server: &Server,
) -> Result<(), FrameError> {
    let Stream { outgoing, mut incoming, .. } = stream;
    serve_client(&mut incoming, Out::new(outgoing), Caller { user: principal, login: Some(key) }, server)
        .await
}

pub(crate) async fn serve_client(
    read: Incoming<'_>,
    out: Out,
    client: Caller,
    server: &Server,
) -> Result<(), FrameError> {
    serve_call(None, read, out, client, server).await
}

/// Serves one request. If it comes from this process, `original` is its call, whose jobs are already parsed. The request is still
/// read from the stream, so that the same limits apply.
pub(crate) async fn serve_call(
    original: Option<Call>,
    mut read: Incoming<'_>,
    mut out: Out,
    client: Caller,
    server: &Server,
) -> Result<(), FrameError> {
    let is_tenant = pace::is_tenant(&server.common.cell.state(), &client.user);
    let intake = if is_tenant { &server.intake } else { &server.admin_intake };
    let (request, _held) = match intake.read(&mut read, &client.user).await {
        Ok(Some((request, held))) => (sent_by(request, &client.user), held),
        Ok(None) => return Ok(()),
        Err(Stopped::Frame(error)) => return Err(error),
        Err(refused) => return finish(&mut out, Err(refused)).await,
    };
    let request = Request { call: original.unwrap_or(request.call), ..request };
    if is_tenant && let Err(refusal) = admit_tenant(&request.call, &client.user, server).await {
        return finish(&mut out, Err(refusal.into())).await;
    }
    let admitted = on_worker::admits(&server.common.cell, &server.common.identity, &client, &request.call)
        .and_then(|()| admit(&request, server.common.cell.me()))
        .and_then(|stamp| removed::admits(&server.common.identity, &request.call).map(|()| stamp));
    let stamp = match admitted {
        Ok(stamp) => stamp,
        Err(refusal) => return finish(&mut out, Err(refusal.into())).await,
    };
    let span = info_span!("request", id = ?stamp.id.0, user = client.user.name(), call = request.call.metadata().name);
    execute(request, stamp, client, read, out, server).instrument(span).await
}

/// Waits until a tenant's call may proceed, and checks that the audit log has room for it.
async fn admit_tenant(call: &Call, tenant: &Principal, server: &Server) -> Result<(), Refusal> {
    server.pace.wait(tenant, call).await?;
    match call.action(tenant.owner()).verb.audited() {
        Audited::IfDenied => Ok(()),
        Audited::AtStart | Audited::AtEnd => server.audit.admits_tenants(),
    }
}

/// Checks the client's rights, runs the handler, and writes the audit log.
async fn execute(
    request: Request,
    stamp: RequestStamp,
    client: Caller,
    read: Incoming<'_>,
    mut out: Out,
    server: &Server,
) -> Result<(), FrameError> {
    let action = request.call.action(client.user.owner());
    let is_stream = request.call.metadata().route == Kind::Attach;
    let access = authorization::Access::new(&server.common.cell, &client, &request.call, &action);
    let checked = access.check().await;
    let mut entry = audit::PendingEntry::new(&server.audit, &client, &action);
    // The placer checks the rights for a change, so it is too early to record one as allowed.
    if request.call.metadata().route == Kind::Change {
        entry.defer();
    }
    let cx = Context::new(&server.common, request, stamp);
    let mut result = match checked.and_then(|()| entry.begin()) {
        Ok(()) => tokio::select! {
            biased;
            refusal = access.ended() => Err(refusal.into()),
            result = Dispatch { server, cx, client: Some(&client), read, out: &mut out }.run() => result,
        },
        Err(refusal) => Err(refusal.into()),
    };
    entry.end(&result, out.release.take());
    if let (Err(Stopped::Refused(refusal)), Some(job)) = (&mut result, &action.job) {
        add_hint(refusal, &server.common.cell.state(), job, client.user.owner());
    }
    match result {
        _ if out.is_writing => Ok(()),
        Err(Stopped::Refused(refusal)) if is_stream && out.has_replied => {
            let sent = out.part(&Part::Failed(refusal)).await;
            finish_stream(&mut out, sent).await
        }
        result if is_stream => finish_stream(&mut out, result).await,
        result => finish(&mut out, result).await,
    }
}

/// Sets the request's principal. The ledger remembers request ids jointly for all tasks of an owner, so a
/// task's ids are hashed with its name to keep them unique.
fn sent_by(request: Request, principal: &Principal) -> Request {
    let id = match principal.is_task() {
        true => {
            let unique = format!("{} {}", principal.0, request.id.0);
            RequestId(api::hex(digest(&SHA256, unique.as_bytes()).as_ref()))
        }
        false => request.id,
    };
    Request { principal: Some(principal.clone()), id, ..request }
}

// Adds a hint to the "no such job" error of any command. The ledger cannot do this, because all voters must
// store the same refusal regardless of their version.

/// If `refusal` says that `job` does not exist, sets its hint to what `user` may have meant.
fn add_hint(refusal: &mut Refusal, ledger: &Ledger, job: &JobKey, user: &str) {
    if *refusal != Refusal::no_job(job) {
        return;
    }
    let name = &job.name;
    let names: Vec<&str> = ledger.jobs_of(&job.owner).map(|(key, _)| key.name.as_str()).collect();
    // The jobs of a Compose file are named STACK-SERVICE.
    let stack = format!("{name}-");
    let service = format!("-{name}");
    let in_stack = || names.iter().copied().find(|job| job.starts_with(&stack) || job.ends_with(&service));
    let similar = nearest(name, &names)
        .or_else(in_stack)
        .map(|name| JobKey { owner: job.owner.clone(), name: name.into() });
    let of_another = || ledger.jobs.keys().find(|other| other.name == *name).cloned();
    let is_node = || ledger.roster.values().any(|node| node.name == *name);
    refusal.hint = Some(match similar.or_else(of_another).filter(|meant| meant != job) {
        _ if is_node() => {
            format!("{name} is a node: see `covey node ls` and `covey report events --about {name}`")
        }
        Some(meant) if meant.owner == user => {
            format!("did you mean {}? `covey ps` lists all jobs", meant.name)
        }
        Some(meant) => format!("did you mean {meant}? `covey ps` lists all jobs"),
        None => "`covey ps --all` lists all jobs; the job of another user is OWNER/NAME".into(),
    });
}
