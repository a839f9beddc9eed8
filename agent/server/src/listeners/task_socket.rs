//! Serves the sockets of tasks that have an identity, using either covey's framed protocol or HTTP. Requests
//! are handled like a user's, with the task as the principal. The domain proxy's socket is different: it serves
//! the web page, and each request there needs a user's key.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use agent_core::network::domains::proxy;
use agent_node::runner::{Credential, TaskSocket};
use gossip::frame;
use host::clock;
use model::error::{ErrorCode, Refusal};
use tokio::{
    io::{AsyncReadExt as _, copy, sink},
    net::{UnixListener, UnixStream},
    sync::{OwnedSemaphorePermit, Semaphore},
    task::JoinSet,
    time::{sleep, timeout},
};
use web::{Caller, ProxyServer, TaskClient, TaskMemory};

use super::{http, strangers::REFUSED_REQUEST_TIMEOUT};
use crate::{
    dispatch::{serve_client, state::Server},
    request::connection::{Out, finish},
};

/// The connection limit for one task. `MAX_OWNER_CONNECTIONS` covers all of an owner's tasks on this node,
/// and `MAX_CONNECTIONS` all tasks on this node.
const MAX_TASK_CONNECTIONS: usize = 32;
const MAX_OWNER_CONNECTIONS: usize = 128;
const MAX_CONNECTIONS: usize = 2048;
/// The timeout for a connection's first byte, and for its credential.
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CREDENTIAL_BYTES: usize = 256;
/// The minimum interval between accepting two connections from a task. This bounds the work caused by a task
/// that connects in a loop.
const ACCEPT_INTERVAL: Duration = Duration::from_millis(2);
/// The maximum interval between credential checks. It is capped because timers stop while the machine is
/// suspended.
const RENEW_INTERVAL: Duration = Duration::from_secs(30);
/// The delay after a failed `accept` or renewal.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// State shared by all tasks on the node.
struct Shared {
    server: Arc<Server>,
    connections: Arc<Semaphore>,
    /// Created on the first HTTP request.
    web: OnceLock<web::Server>,
}

/// State shared by all tasks of one owner.
struct Owner {
    connections: Arc<Semaphore>,
    memory: TaskMemory,
}

/// A run of a task that acts as a client.
struct Task {
    shared: Arc<Shared>,
    owner: Arc<Owner>,
    caller: Caller,
    credential: Arc<Credential>,
    connections: Arc<Semaphore>,
    /// Created on the task's first HTTP request.
    web: OnceLock<TaskClient>,
}

/// Serves each task socket until its run ends. Never returns.
pub(crate) async fn serve_tasks(server: Arc<Server>) {
    let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let shared = Arc::new(Shared { server, connections, web: OnceLock::new() });
    let mut owners: BTreeMap<String, Weak<Owner>> = BTreeMap::new();
    loop {
        let TaskSocket { run, principal, listener, credential, ended } =
            shared.server.containers.identities.next().await;
        owners.retain(|_, owner| owner.strong_count() > 0);
        let owner = owners.get(principal.owner()).and_then(Weak::upgrade).unwrap_or_else(|| {
            let connections = Arc::new(Semaphore::new(MAX_OWNER_CONNECTIONS));
            Arc::new(Owner { connections, memory: TaskMemory::default() })
        });
        owners.insert(principal.owner().into(), Arc::downgrade(&owner));
        let task = Arc::new(Task {
            shared: shared.clone(),
            owner,
            caller: Caller { user: principal, login: Some(run.to_string()) },
            credential: Arc::new(credential),
            connections: Arc::new(Semaphore::new(MAX_TASK_CONNECTIONS)),
            web: OnceLock::new(),
        });
        tokio::spawn(async move {
            let journal = &task.shared.server.common.journal;
            // Dropping `accept` closes the socket, and ends all open requests.
            tokio::select! {
                biased;
                // Whatever its result, `ended` completes only when the run is over.
                _ = ended => {}
                () = task.renew() => {}
                Err(error) = task.accept(listener) => {
                    let name = task.caller.user.name();
                    journal.warn(format!("cannot listen on the socket of the task {name}: {error}"));
                }
            }
            journal.withdraw(&task.renewal_warning());
        });
    }
}

impl Task {
    fn renewal_warning(&self) -> String {
        format!("cannot renew the credential of the task {}", self.caller.user.name())
    }

    /// Renews the credential before it expires. Never returns.
    async fn renew(&self) {
        loop {
            let renewed = self.credential.renew(clock::now().mono_ms);
            self.shared.server.common.journal.warn_while(&self.renewal_warning(), renewed.as_ref().err());
            sleep(renewed.map_or(RETRY_INTERVAL, Duration::from_millis).min(RENEW_INTERVAL)).await;
        }
    }

    /// Accepts connections forever. Returns only if the listener cannot be set up.
    async fn accept(self: &Arc<Self>, listener: std::os::unix::net::UnixListener) -> io::Result<()> {
        let listener = UnixListener::from_std(listener)?;
        if self.is_proxy() {
            self.serve_page(listener).await;
            return Ok(());
        }
        let mut open = JoinSet::new();
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                sleep(RETRY_INTERVAL).await;
                continue;
            };
            while open.try_join_next().is_some() {}
            match self.admit() {
                Ok(permits) => {
                    let task = self.clone();
                    open.spawn(async move {
                        task.answer(stream).await;
                        drop(permits);
                    });
                }
                // Reject one connection at a time. The rest wait in the kernel's backlog.
                Err(refusal) => refuse(stream, refusal).await,
            }
            sleep(ACCEPT_INTERVAL).await;
        }
    }

    fn is_proxy(&self) -> bool {
        self.caller.user.task().is_some_and(|task| task.job == proxy::key())
    }

    /// Serves what the proxy forwards for the page's domain. Never returns.
    async fn serve_page(&self, listener: UnixListener) {
        let server = self.shared.server.clone();
        let backend = Arc::new(http::Agent(server.clone()));
        let domain = Box::new(move || server.common.cell.state().page_domain.clone());
        let mut page = ProxyServer::new(backend, domain);
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                sleep(RETRY_INTERVAL).await;
                continue;
            };
            page.serve(stream);
            // Each request has its own connection, so this bounds the work that strangers can cause.
            sleep(ACCEPT_INTERVAL).await;
        }
    }

    fn admit(&self) -> Result<[OwnedSemaphorePermit; 3], Refusal> {
        let take = |room: &Arc<Semaphore>, whose: &str, most: usize| {
            room.clone().try_acquire_owned().map_err(|_| {
                let message = format_args!("{whose} {most} open connections to this node, the maximum");
                Refusal::new(ErrorCode::Busy, message, Some("close some, and try again"))
            })
        };
        Ok([
            take(&self.connections, "this task has", MAX_TASK_CONNECTIONS)?,
            take(&self.owner.connections, "the tasks of this owner have", MAX_OWNER_CONNECTIONS)?,
            take(&self.shared.connections, "all tasks together have", MAX_CONNECTIONS)?,
        ])
    }

    async fn answer(&self, mut stream: UnixStream) {
        let Ok(is_http) = timeout(GREETING_TIMEOUT, http::is_http(&stream)).await else { return };
        if is_http {
            return self.answer_http(stream).await;
        }
        let given = frame::read_at_most::<String>(&mut stream, MAX_CREDENTIAL_BYTES);
        let given = timeout(GREETING_TIMEOUT, given).await.ok().and_then(Result::ok).flatten();
        if let Err(refusal) = self.credential.check(&given.unwrap_or_default(), clock::now().mono_ms) {
            return refuse_frames(stream, refusal).await;
        }
        let (mut read, write) = stream.into_split();
        let from = self.caller.clone();
        if let Err(error) = serve_client(&mut read, Out::new(write), from, &self.shared.server).await {
            tracing::debug!("a request of {}: {error}", self.caller.user.name());
        }
    }

    async fn answer_http(&self, stream: UnixStream) {
        let backend = || Arc::new(http::Agent(self.shared.server.clone()));
        let client = self.web.get_or_init(|| {
            let credential = self.credential.clone();
            let check = Arc::new(move |given: &str| credential.check(given, clock::now().mono_ms));
            TaskClient::new(self.caller.clone(), backend(), self.owner.memory.clone(), check)
        });
        let server = self.shared.web.get_or_init(|| web::Server::for_tasks(backend()));
        server.serve_task(stream, client.clone()).await;
    }
}

/// Tells an HTTP or framed-protocol client that it has too many connections.
async fn refuse(stream: UnixStream, refusal: Refusal) {
    match timeout(REFUSED_REQUEST_TIMEOUT, http::is_http(&stream)).await {
        Ok(true) => drop(http::refuse_with(stream, "429 Too Many Requests", refusal).await),
        Ok(false) => refuse_frames(stream, refusal).await,
        Err(_) => {}
    }
}

/// Sends a refusal and drains the request, because a client that is still sending would not read the
/// response.
async fn refuse_frames(stream: UnixStream, refusal: Refusal) {
    let (read, write) = stream.into_split();
    let mut out = Out::new(write);
    let refused = async {
        // A client that has disconnected does not need the refusal.
        let _ = finish(&mut out, Err(refusal.into())).await;
        // The data is discarded, so a read error does not matter.
        let _ = copy(&mut read.take(frame::MAX_FRAME_BYTES as u64), &mut sink()).await;
    };
    // The connection is closed either way.
    let _ = timeout(REFUSED_REQUEST_TIMEOUT, refused).await;
}
