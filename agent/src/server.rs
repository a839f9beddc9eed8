//! Authenticates requests, and routes each to the node that handles it.
//!
//! A client can connect to any node, through its local socket or over the network. A request that only the
//! placer or another node can handle is forwarded in a single hop. The handlers are in `server/`.

mod access;
mod advise;
pub(crate) mod alerts;
mod attach;
mod audit;
pub(crate) mod backups;
mod cell;
mod change;
mod compute;
mod context;
mod doctor;
mod encoded;
mod endpoints;
mod events;
mod follow;
mod forward;
mod forwarded;
mod freeze;
mod gather;
mod handler;
mod handlers;
mod http;
mod image;
mod leave;
pub(crate) mod listen;
mod locate;
mod log;
mod member;
mod metrics;
mod misspelt;
pub(crate) mod not_started;
mod orphans;
mod past;
mod quota;
mod reach;
mod read;
pub(crate) mod recover;
mod registries;
mod request_limits;
mod rotation;
mod route;
mod secret;
pub(crate) mod self_check;
mod shutdown;
mod sink;
pub(crate) mod snapshot;
mod sql;
mod stop_here;
mod survey;
mod task_socket;
mod tolerance;
mod upgrade;
mod volume;
mod watch;
pub(crate) mod worker;

use std::{
    fmt::Display,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use agent_core::services::LocalServices;
use agent_member::{
    audit::Audit, cell::Cell, identity::IdentityHandle, journal::Journal, node_handle::NodeHandle,
    placer_handle::PlacerHandle, removed,
};
use agent_node::runner::{Containers, Storage};
use api::{Call, Reply, Request, calls::route::Kind};
use gossip::{
    frame::{self, FrameError},
    parts::{self, Part},
    transport::Stream,
};
use ledger::{ROOT, RequestStamp};
use model::{
    error::{ErrorCode, Refusal},
    ids::{NodeId, Principal},
};
use serde::{Serialize, de::IgnoredAny};
use serde_json::json;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{UnixStream, unix::OwnedReadHalf},
    sync::{Notify, watch::Receiver},
    time::timeout,
};
use tracing::{Instrument, info_span};
use web::Caller;

use self::{context::Context, forward::ForwardError, request_limits::admit, route::Dispatch};

pub(crate) use self::{
    audit::record_join,
    http::serve_https,
    listen::{ServerError, listen, serve},
    request_limits::Intake,
    task_socket::serve_tasks,
};
pub(crate) use forwarded::{answer_forwarded, answer_peer_request};

/// The components of the agent that request handlers need.
pub(crate) struct Services {
    pub(crate) node: NodeHandle,
    pub(crate) placer: PlacerHandle,
    /// The endpoints of all jobs, as this node knows them.
    pub(crate) local_services: Receiver<LocalServices>,
    pub(crate) cell: Cell,
    /// This node's address in the cell.
    pub(crate) addr: SocketAddr,
    pub(crate) identity: IdentityHandle,
    pub(crate) journal: Journal,
    pub(crate) audit: Audit,
    /// Limits the memory that clients' requests use.
    pub(crate) intake: Intake,
    /// The HTTPS site, or `None` if this node has no HTTPS port.
    pub(crate) https: Option<crate::https::Site>,
    pub(crate) queries: past::Queries,
    pub(crate) statements: sql::Turns,
    pub(crate) computations: compute::Turns,
    pub(crate) survey: survey::LastSurvey,
    pub(crate) scraper: Arc<agent_node::metrics::task_metrics::Scraper>,
    pub(crate) hand_over: alerts::HandOver,
    pub(crate) recovery: recover::State,
    pub(crate) upgrades: Arc<agent_control::upgrades::Upgrades>,
    pub(crate) backups: backups::State,
    pub(crate) worker_events: worker::QuietUntil,
    /// This node's last diagnosis for `covey doctor`. Sending `None` triggers an immediate self-check.
    pub(crate) examined: tokio::sync::watch::Sender<Option<wire::diagnosis::NodeDiagnosis>>,
    pub(crate) containers: Arc<Containers>,
    pub(crate) storage: Storage,
    /// Notified when this node has left the cell. The agent then stops and ends all remaining containers.
    pub(crate) left: Arc<Notify>,
}

impl Services {
    /// This node's name in the roster.
    fn name(&self) -> String {
        self.cell.name(self.cell.me())
    }

    /// The address of a node, or its last one if it is not alive.
    fn address(&self, node: NodeId) -> Option<SocketAddr> {
        match node == self.cell.me() {
            true => Some(self.addr),
            false => self.cell.peers.address(node),
        }
    }
}

/// The maximum number of bytes read from a request that will be refused.
const MAX_REFUSED_BYTES: u64 = 64 << 10;
/// How long to wait for a request that will be refused.
const REFUSED_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Data from the client.
type Incoming<'a> = &'a mut (dyn AsyncRead + Send + Unpin);

/// Where a call's response is written. A write error means that the client has disconnected, and ends the
/// call.
pub(crate) struct Out {
    write: Box<dyn AsyncWrite + Send + Unpin>,
    /// Whether any reply has been sent.
    has_replied: bool,
    /// Whether a write is incomplete. If it was cancelled, the client cannot parse anything that follows.
    is_writing: bool,
}

impl Out {
    pub(crate) fn new(write: impl AsyncWrite + Send + Unpin + 'static) -> Out {
        Out { write: Box::new(write), has_replied: false, is_writing: false }
    }

    pub(crate) async fn send(&mut self, reply: &Reply) -> Answered {
        self.has_replied = true;
        self.is_writing = true;
        let written = frame::write(&mut self.write, reply).await;
        self.is_writing = false;
        match written {
            // No part of the frame was written, so the error can still be sent.
            Err(FrameError::TooLong(bytes)) => Err(too_large(bytes).into()),
            written => written.map_err(Stopped::Frame),
        }
    }

    /// Sends a part of a stream that has started.
    pub(crate) async fn part(&mut self, part: &Part) -> Answered {
        self.is_writing = true;
        let written = parts::write(&mut self.write, part).await;
        self.is_writing = false;
        written.map_err(Stopped::Frame)
    }

    /// Serializes a document and sends it. Handlers return their response or use a `Sink` instead, so that its type is checked.
    async fn item(&mut self, document: impl Serialize) -> Answered {
        let reply = Reply::Item(json!(document));
        // A slow client must not keep a large document in memory twice.
        drop(document);
        self.send(&reply).await
    }

    /// Tells the client to start sending its file.
    async fn request_upload(&mut self) -> Answered {
        self.item(json!({})).await
    }

    async fn progress(&mut self, what: &str, done: u64, total: u64) -> Answered {
        self.send(&Reply::Progress { what: what.into(), done, total }).await
    }

    /// Waits for `work`, and sends the client a progress message after each `interval`.
    async fn during<F: Future>(
        &mut self,
        what: &str,
        interval: Duration,
        work: F,
    ) -> Result<F::Output, Stopped> {
        let mut work = std::pin::pin!(work);
        loop {
            match timeout(interval, &mut work).await {
                Ok(done) => return Ok(done),
                Err(_) => self.progress(what, 0, 0).await?,
            }
        }
    }
}

fn too_large(bytes: usize) -> Refusal {
    let [has, most] = [bytes, frame::MAX_FRAME_BYTES].map(|bytes| bytes.div_ceil(1 << 20));
    let message = format!("response too large: {has} MiB (limit {most} MiB)");
    Refusal::new(ErrorCode::TooLarge, message, Some("ask for less at a time: one job, or one task"))
}

/// The outcome of handling a call.
type Answered = Result<(), Stopped>;
/// The placer's response to a change.
type Decided<T> = Result<T, ForwardError>;
/// The response to another node's query.
type PeerAnswer = Result<wire::peer_request::PeerResponse, Refusal>;

/// Why a call ended before its response was complete.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Stopped {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Frame(FrameError),
    #[error("this node is not the placer")]
    NotPlacer(Option<NodeId>),
}

impl From<ForwardError> for Stopped {
    fn from(failed: ForwardError) -> Stopped {
        match failed {
            ForwardError::Refused(refusal) => Stopped::Refused(refusal),
            ForwardError::NotPlacer(placer) => Stopped::NotPlacer(placer),
            ForwardError::Broken(why) => Stopped::Refused(no_quorum(why)),
        }
    }
}

/// Serves a connection on the local socket. `web` is initialized by the first HTTP request.
async fn answer(
    stream: UnixStream,
    services: &Arc<Services>,
    web: &OnceLock<web::Server>,
) -> Result<(), FrameError> {
    let peer = stream.peer_cred().map_err(FrameError::Broken)?;
    if peer.uid() == 0 && http::is_http(&stream).await {
        let web = web.get_or_init(|| web::Server::for_socket(Arc::new(http::Agent(services.clone()))));
        web.serve_root(stream).await;
        return Ok(());
    }
    if peer.uid() != 0 && timeout(REFUSED_REQUEST_TIMEOUT, http::is_http(&stream)).await == Ok(true) {
        return http::refuse(stream, not_root(peer.uid())).await.map_err(FrameError::Broken);
    }
    let (mut read, write) = stream.into_split();
    let mut out = Out::new(write);
    if peer.uid() != 0 {
        return refuse(peer.uid(), &mut read, &mut out).await;
    }
    client(&mut read, out, Caller { user: Principal(ROOT.into()), login: None }, services).await
}

/// Serves one request from the network. `principal` is the subject of the client's certificate, `key` the hash of its key.
pub(crate) async fn remote(
    stream: Stream,
    principal: Principal,
    key: String,
    services: &Services,
) -> Result<(), FrameError> {
    let Stream { outgoing, mut incoming } = stream;
    client(&mut incoming, Out::new(outgoing), Caller { user: principal, login: Some(key) }, services).await
}

async fn client(read: Incoming<'_>, out: Out, client: Caller, services: &Services) -> Result<(), FrameError> {
    client_with(None, read, out, client, services).await
}

/// Serves one request. If it comes from this process, `original` is its call, whose jobs are already parsed. The request is still
/// read from the stream, so that the same limits apply.
async fn client_with(
    original: Option<Call>,
    mut read: Incoming<'_>,
    mut out: Out,
    client: Caller,
    services: &Services,
) -> Result<(), FrameError> {
    let (request, _held) = match services.intake.read(&mut read, &client.user).await {
        Ok(Some((request, held))) => (task_socket::sent_by(request, &client.user), held),
        Ok(None) => return Ok(()),
        Err(Stopped::Frame(error)) => return Err(error),
        Err(refused) => return finish(&mut out, Err(refused)).await,
    };
    let request = Request { call: original.unwrap_or(request.call), ..request };
    let admitted = worker::admits(services, &client, &request.call)
        .and_then(|()| admit(&request, services.cell.me()))
        .and_then(|stamp| removed::admits(&services.identity, &request.call).map(|()| stamp));
    let stamp = match admitted {
        Ok(stamp) => stamp,
        Err(refusal) => return finish(&mut out, Err(refusal.into())).await,
    };
    let span = info_span!("request", id = ?stamp.id.0, user = client.user.name(), call = request.call.metadata().name);
    execute(request, stamp, client, read, out, services).instrument(span).await
}

/// Checks the client's rights, runs the handler, and writes the audit log.
async fn execute(
    request: Request,
    stamp: RequestStamp,
    client: Caller,
    read: Incoming<'_>,
    mut out: Out,
    services: &Services,
) -> Result<(), FrameError> {
    let action = request.call.action(client.user.owner());
    let is_stream = request.call.metadata().route == Kind::Attach;
    let access = access::Access::new(services, &client, &request.call, &action);
    let checked = access.check().await;
    let mut entry = audit::PendingEntry::new(&services.audit, &client, &action);
    let cx = Context::new(services, request, stamp);
    let mut result = match checked.and_then(|()| entry.begin()) {
        Ok(()) => tokio::select! {
            biased;
            refusal = access.ended() => Err(refusal.into()),
            result = Dispatch { cx, client: Some(&client), read, out: &mut out }.run() => result,
        },
        Err(refusal) => Err(refusal.into()),
    };
    entry.end(&result);
    if let (Err(Stopped::Refused(refusal)), Some(job)) = (&mut result, &action.job) {
        misspelt::add_hint(refusal, &services.cell.state(), job, client.user.owner());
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

/// Returns when the client disconnects. A client sends one frame, so any later data, usually the end of the
/// stream, means that it has disconnected.
async fn wait_for_disconnect(read: Incoming<'_>) {
    // Data, end of stream and an error all mean that the client is gone.
    let _ = read.read(&mut [0]).await;
}

/// Refuses a user other than root on the local socket: such a user has no credential. The request is read
/// first, so that the client receives the reason. The limits on its size and time protect the agent.
async fn refuse(uid: u32, read: &mut OwnedReadHalf, out: &mut Out) -> Result<(), FrameError> {
    let asked = &mut read.take(MAX_REFUSED_BYTES);
    let _ = timeout(REFUSED_REQUEST_TIMEOUT, frame::read::<IgnoredAny>(asked)).await;
    finish(out, Err(not_root(uid).into())).await
}

fn not_root(uid: u32) -> Refusal {
    let message = format!("user {uid} may not use this agent: only root may, on the local socket");
    Refusal::denied(message, "run it as root: sudo covey …")
}

/// Ends a stream. A stream that has started has its own last part, so only an error is sent here.
async fn finish_stream(out: &mut Out, result: Answered) -> Result<(), FrameError> {
    match result {
        Ok(()) => out.write.shutdown().await.map_err(FrameError::Broken),
        refused => finish(out, refused).await,
    }
}

async fn finish(out: &mut Out, result: Answered) -> Result<(), FrameError> {
    let last = match result {
        Ok(()) => Reply::End,
        Err(Stopped::Refused(refusal)) => Reply::Error(refusal),
        Err(Stopped::NotPlacer(placer)) => Reply::NotPlacer { placer },
        Err(Stopped::Frame(error)) => return Err(error),
    };
    frame::write(&mut out.write, &last).await?;
    out.write.shutdown().await.map_err(FrameError::Broken)
}

fn no_quorum(why: String) -> Refusal {
    let hint = "repeat the command later; `covey nodes` shows which nodes are alive and which vote";
    Refusal { code: ErrorCode::NoQuorum, message: why, hint: Some(hint.into()) }
}

/// Runs work on the disk that may take long.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, Refusal> {
    host::own_thread::in_own_thread(work).await.flatten().map_err(failed)
}

fn invalid(why: impl Display) -> Refusal {
    Refusal { code: ErrorCode::Invalid, message: why.to_string(), hint: None }
}

pub fn failed(why: impl Display) -> Refusal {
    Refusal::new(ErrorCode::Failed, why, None)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// An endless message, or one of the maximum length, costs no more than any other.
    #[tokio::test]
    async fn a_stranger_is_refused_whatever_he_sends() {
        use tokio::io::AsyncWriteExt;
        let (client, server) = UnixStream::pair().unwrap();
        let (mut from, mut to) = client.into_split();
        let sending = tokio::spawn(async move {
            to.write_all(&(8_u32 << 20).to_be_bytes()).await.unwrap();
            // Ends when the server closes its end.
            while to.write_all(&[b' '; 4096]).await.is_ok() {}
        });
        let (mut read, write) = server.into_split();
        refuse(1000, &mut read, &mut Out::new(write)).await.unwrap();
        drop(read);
        let reply: Reply = frame::read(&mut from).await.unwrap().unwrap();
        assert!(matches!(reply, Reply::Error(refusal) if refusal.code == ErrorCode::Denied));
        sending.await.unwrap();
    }
}
