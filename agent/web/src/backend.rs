//! Sends calls to the agent, enforcing each key's permissions and each login's resource limits.

use std::{collections::BTreeMap, future::pending, sync::Arc, time::Duration};

use api::{
    Call, Reply, Request,
    access::{Audited, Need},
};
use axum::body::Bytes;
use futures_util::{StreamExt, future::BoxFuture, stream::BoxStream};
use model::{
    error::{ErrorCode, Refusal},
    ids::{Principal, RequestId},
};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use crate::{
    error::internal,
    keys::{Caller, Key, Keys, random},
    opened::{Channels, Opened},
};

/// The prefix of request ids from the web page, so that events can show where a change came from.
pub const PAGE_ID_PREFIX: &str = "page:";
/// Distinguishes the keys of browsers, which are in the ledger, from the keys of one server.
pub(crate) const BROWSER_KEY_PREFIX: &str = "browser.";
/// How long after its sign-in the page may admit a node or an admin.
const RECENT_SIGN_IN_MS: u64 = 10 * 60_000;
/// How often an open stream checks that its browser is still signed in.
const BROWSER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of concurrent calls per login. Further calls wait. Together with the next two limits, this
/// stays below the 64 connections that a node allows per user.
const MAX_CALLS: usize = 12;
/// The maximum number of log and event streams that one login may follow.
const MAX_FOLLOWED: usize = 40;
/// The maximum number of terminals and file transfers per login. Restoring a file counts twice.
const MAX_OPENED: usize = 10;
/// The memory limit per login for large request bodies and unsent responses.
pub(crate) const MAX_BUFFERED_BYTES: usize = 64 << 20;
/// Smaller buffers are not counted, because the connection limit already bounds them.
const MIN_COUNTED_BYTES: usize = 16 << 10;

/// Handles requests. Implemented by the agent, and by clients that forward to an agent.
pub trait Backend: Send + Sync {
    /// Returns the replies to a request, ending with `End` or `Error`. Dropping the stream cancels the
    /// request.
    fn call(&self, caller: &Caller, request: Request) -> BoxStream<'static, Reply>;

    /// Starts a call whose only item is followed by parts, and waits for that item.
    fn open(&self, caller: &Caller, request: Request) -> BoxFuture<'static, Result<Channels, Refusal>>;

    /// Returns who presents this text, if it is a valid API token. Only agents know the tokens.
    fn api_token(&self, _text: &str) -> Option<TokenCaller> {
        None
    }

    /// Returns whom the link with this code signs in. Only agents know the links.
    fn user_of_link(&self, _code: &str) -> BoxFuture<'static, Result<Principal, Refusal>> {
        Box::pin(std::future::ready(Err(only_on_agents())))
    }

    /// Returns the browser that has this key. Only agents know the browsers.
    fn browser(&self, _key: &str) -> BoxFuture<'static, Result<BrowserLogin, Refusal>> {
        Box::pin(std::future::ready(Err(only_on_agents())))
    }

    /// Returns a page for Prometheus, provided that the token is a metrics token. The token is `None` for a
    /// request by root on the socket.
    fn metrics(&self, _: MetricsPage, _token: Option<String>) -> BoxFuture<'static, Result<String, Refusal>> {
        let hint = "ask an agent that runs with --http, or its socket";
        Box::pin(std::future::ready(Err(Refusal::not_found("only agents have metrics", hint))))
    }
}

fn only_on_agents() -> Refusal {
    let hint = "open the link at the page's domain, or at the HTTPS address of a node";
    Refusal::new(ErrorCode::Unauthenticated, "`covey ui` does not accept sign-in links", Some(hint))
}

/// A browser that has signed in with a link.
#[derive(Clone)]
pub struct BrowserLogin {
    pub caller: Caller,
    /// The id under which the cell lists the browser.
    pub id: String,
    /// Milliseconds since 1970.
    pub signed_in_ms: u64,
}

/// The holder of an API token. The backend enforces the token's limits.
pub struct TokenCaller {
    pub caller: Caller,
    pub is_read_only: bool,
}

/// State shared by all requests of one login.
pub(crate) struct Account {
    pub(crate) caller: Caller,
    pub(crate) backend: Arc<dyn Backend>,
    calls: Arc<Semaphore>,
    followed: Arc<Semaphore>,
    opened: Arc<Semaphore>,
    memory: Arc<Semaphore>,
    /// Lets the login parse one text of the editor at a time.
    pub(crate) parser: Arc<Semaphore>,
    /// The latest event for each polled path.
    pub(crate) polled: Mutex<BTreeMap<String, watch::Sender<Bytes>>>,
}

impl Account {
    pub(crate) fn new(caller: Caller, backend: Arc<dyn Backend>) -> Account {
        let [calls, followed, memory] =
            [MAX_CALLS, MAX_FOLLOWED, MAX_BUFFERED_BYTES].map(|most| Arc::new(Semaphore::new(most)));
        let parser = Arc::new(Semaphore::new(1));
        let opened = Arc::new(Semaphore::new(MAX_OPENED));
        Account { caller, backend, calls, followed, opened, memory, parser, polled: Mutex::default() }
    }

    /// Makes the account share a memory budget with other accounts.
    pub(crate) fn with_memory(self, memory: Arc<Semaphore>) -> Account {
        Account { memory, ..self }
    }

    /// Reserves memory until the returned permit is dropped.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Refusal> {
        let counted = if bytes < MIN_COUNTED_BYTES { 0 } else { u32::try_from(bytes).unwrap_or(u32::MAX) };
        let full = |_| busy(format!("{} MiB of your responses have not been read", MAX_BUFFERED_BYTES >> 20));
        self.memory.clone().try_acquire_many_owned(counted).map_err(full)
    }

    /// Charges `text` to the memory budget until it has been sent.
    pub(crate) fn buffer(&self, text: String) -> Result<Bytes, Refusal> {
        struct Counted {
            _memory: OwnedSemaphorePermit,
            text: String,
        }
        impl AsRef<[u8]> for Counted {
            fn as_ref(&self) -> &[u8] {
                self.text.as_bytes()
            }
        }
        Ok(Bytes::from_owner(Counted { _memory: self.reserve(text.len())?, text }))
    }
}

pub(crate) fn busy(message: String) -> Refusal {
    Refusal::new(ErrorCode::Busy, message, Some("close some pages or connections, and try again"))
}

/// The sender of an authenticated request.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) account: Arc<Account>,
    pub(crate) keys: Arc<Keys>,
    /// The key's secret and its record, or `None` for root on the socket, tasks, API tokens and browsers.
    pub(crate) key: Option<(String, Key)>,
    /// The key and the login of a browser that has signed in with a link.
    pub(crate) browser: Option<(String, BrowserLogin)>,
    pub(crate) has_read_only_token: bool,
    /// Whether the request came from the network.
    pub(crate) is_remote: bool,
    /// Whether the request has the header `Covey-Confirm`.
    pub(crate) has_confirmed: bool,
}

impl Client {
    pub(crate) fn is_read_only(&self) -> bool {
        self.key.as_ref().is_some_and(|(_, key)| key.options.read_only)
    }

    pub(crate) fn is_page(&self) -> bool {
        self.browser.is_some() || self.key.as_ref().is_some_and(|(_, key)| key.options.for_page)
    }

    /// Returns when the browser signed in, or when the key was created.
    pub(crate) fn signed_in_ms(&self) -> Option<u64> {
        let of_browser = self.browser.as_ref().map(|(_, browser)| browser.signed_in_ms);
        of_browser.or_else(|| self.key.as_ref().map(|(_, key)| key.created_ms()))
    }

    /// Guards whatever admits a node or an admin, so that a page that was left open does not hand out such tokens.
    pub(crate) fn check_recent_sign_in(&self, what: &str) -> Result<(), Refusal> {
        let is_recent = |time_ms: u64| time_ms.abs_diff((self.keys.now_ms)()) < RECENT_SIGN_IN_MS;
        if !self.is_page() || self.signed_in_ms().is_some_and(is_recent) {
            return Ok(());
        }
        let hint = match self.browser {
            Some(_) => {
                "open a new link: `covey ui --link` prints one, and so does `covey user add NAME --admin` on a node"
            }
            None => "open a new link: press Enter in `covey ui`, or run it again",
        };
        let message = format!("{what} needs a sign-in from the last ten minutes");
        Err(Refusal::new(ErrorCode::SignInAgain, message, Some(hint)))
    }

    /// Waits until the client's key expires or is revoked.
    pub(crate) async fn ended(&self) -> Refusal {
        if let Some((secret, _)) = &self.key {
            return self.keys.ended(secret).await;
        }
        let Some((key, _)) = &self.browser else { return pending().await };
        loop {
            tokio::time::sleep(BROWSER_CHECK_INTERVAL).await;
            if let Err(refusal) = self.account.backend.browser(key).await {
                return refusal;
            }
        }
    }

    /// Returns the request for a call, if this client may make it.
    fn request(&self, call: Call, id: Option<String>) -> Result<Request, Refusal> {
        let verb = call.action(self.account.caller.user.owner()).verb;
        if self.is_read_only() && verb.audited() != Audited::IfDenied {
            let message = format!("this key is read-only, and `{}` changes something", verb.command());
            return Err(Refusal::denied(message, "run `covey ui` without --read-only"));
        }
        if self.is_remote && verb.need() == Need::Local {
            let message = "only a request on the node itself may make images of its files";
            return Err(Refusal::denied(message, "use the agent's socket"));
        }
        let prefix = if self.is_page() { PAGE_ID_PREFIX } else { "" };
        let id = RequestId(format!("{prefix}{}", id.map_or_else(random, Ok)?));
        Ok(Request { confirmed: self.has_confirmed, ..Request::new(None, id, call) })
    }

    /// Starts a call. A random request id is generated if `id` is `None`.
    pub(crate) async fn send(
        &self,
        call: Call,
        id: Option<String>,
        follow: bool,
    ) -> Result<Replies, Refusal> {
        let Account { caller, backend, calls, followed, .. } = &*self.account;
        let request = self.request(call, id)?;
        let turn = match follow {
            true => followed.clone().try_acquire_owned().ok(),
            false => calls.clone().acquire_owned().await.ok(),
        };
        let _turn = turn.ok_or_else(|| {
            busy(format!("you are already following {MAX_FOLLOWED} streams here, the maximum"))
        })?;
        Ok(Replies { stream: backend.call(caller, request), _turn })
    }

    /// Starts a call that streams parts.
    pub(crate) async fn open(&self, call: Call) -> Result<Opened, Refusal> {
        let Account { caller, backend, opened, .. } = &*self.account;
        let request = self.request(call, None)?;
        let turn = opened.clone().try_acquire_owned().map_err(|_| {
            busy(format!("you already have {MAX_OPENED} terminals and file transfers here, the maximum"))
        })?;
        Ok(Opened::new(backend.open(caller, request).await?, turn))
    }
}

/// The replies to a call.
pub(crate) struct Replies {
    stream: BoxStream<'static, Reply>,
    _turn: OwnedSemaphorePermit,
}

impl Replies {
    /// Returns the next reply, or `None` after the last one. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<Option<Reply>, Refusal> {
        match self.stream.next().await {
            Some(Reply::End) => Ok(None),
            Some(Reply::Error(refusal)) => Err(refusal),
            Some(reply) => Ok(Some(reply)),
            None => Err(internal("the agent's response ended prematurely").with_hint("see its log")),
        }
    }
}

/// A page that Prometheus can request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricsPage {
    /// The metrics of this node, in the text format.
    Own,
    /// The agents, as targets for HTTP service discovery.
    Nodes,
    /// The tasks, as targets for HTTP service discovery. They are listed separately so that the token is
    /// never sent to a task.
    Tasks,
}
