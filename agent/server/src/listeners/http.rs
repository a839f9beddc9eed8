//! The agent as the backend of the HTTP API. HTTP requests take the same path as those from the command line.

use std::{io::Cursor, os::fd::AsRawFd, sync::Arc};

use agent_control::errors::{invalid, no_quorum};
use api::{Reply, Request};
use futures_util::{
    StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use gossip::{
    client::{ClientError, ReplyStream},
    frame,
    token::Token,
};
use ledger::Ledger;
use model::{
    error::{ErrorCode, Refusal},
    ids::Principal,
};
use nix::sys::socket::{MsgFlags, recv};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, Interest, duplex, split},
    net::UnixStream,
};
use web::{Backend, BrowserLogin, Caller, Channels, MetricsPage, TokenCaller};

use super::strangers::MAX_REFUSED_BYTES;
use crate::{
    dispatch::{serve_call, state::Server},
    https::Port,
    observe::metrics,
    request::{audit::short_hash, connection::Out},
};

/// The size of the per-request buffer between the agent and the HTTP server.
const BUFFER_BYTES: usize = 64 << 10;

pub(crate) struct Agent(pub(crate) Arc<Server>);

impl Agent {
    /// Starts to serve a request, and returns the client's end of its connection.
    fn connect(&self, caller: &Caller, request: Request) -> Result<DuplexStream, Refusal> {
        let encoded = Cursor::new(frame::encode(&request).map_err(invalid)?);
        let server = self.0.clone();
        let (theirs, ours) = duplex(BUFFER_BYTES);
        let from = caller.clone();
        let (read, write) = split(ours);
        tokio::spawn(async move {
            serve_call(Some(request.call), &mut encoded.chain(read), Out::new(write), from, &server).await
        });
        Ok(theirs)
    }
}

impl Backend for Agent {
    fn call(&self, caller: &Caller, request: Request) -> BoxStream<'static, Reply> {
        let replies = match self.connect(caller, request) {
            Ok(replies) => replies,
            Err(refusal) => return stream::iter([Reply::Error(refusal)]).boxed(),
        };
        stream::unfold(replies, |mut replies| async {
            Some((frame::read(&mut replies).await.ok()??, replies))
        })
        .boxed()
    }

    fn open(&self, caller: &Caller, request: Request) -> BoxFuture<'static, Result<Channels, Refusal>> {
        let connection = self.connect(caller, request);
        Box::pin(async move {
            let (read, write) = split(connection?);
            ReplyStream::new(read, write).into_channels().await.map_err(|why| match why {
                ClientError::Refused(refusal) => refusal,
                other => Refusal::failed(other),
            })
        })
    }

    fn api_token(&self, text: &str) -> Option<TokenCaller> {
        let hash = Token::hash(text.parse::<Token>().ok()?.secret());
        let ledger = self.0.common.cell.state();
        let user = ledger.api_principal(&hash)?;
        ledger.check_api_token(&user, host::clock::now().wall_ms).ok()?;
        let is_read_only = ledger.api_token(&user)?.read_only;
        // With a login, each call checks the token again, and ends when the token does.
        Some(TokenCaller { caller: Caller { user, login: Some(hash) }, is_read_only })
    }

    fn user_of_link(&self, code: &str) -> BoxFuture<'static, Result<Principal, Refusal>> {
        let hash = Token::hash(code);
        let find = move |ledger: &Ledger| ledger.user_of_link(&hash, host::clock::now().wall_ms);
        let unknown = "this link was used before, was replaced by a newer one, or has expired";
        Box::pin(find_credential(self.0.clone(), find, unknown))
    }

    fn browser(&self, key: &str) -> BoxFuture<'static, Result<BrowserLogin, Refusal>> {
        let hash = Token::hash(key);
        let find = move |ledger: &Ledger| {
            let (user, login) = ledger.browser(&hash, host::clock::now().wall_ms)?;
            let caller = Caller { user: user.clone(), login: Some(login.key.clone()) };
            Some(BrowserLogin { caller, id: short_hash(&login.key), signed_in_ms: login.at_ms })
        };
        let unknown = "this browser was signed out, or its sign-in has expired";
        Box::pin(find_credential(self.0.clone(), find, unknown))
    }

    fn metrics(
        &self,
        page: MetricsPage,
        token: Option<String>,
    ) -> BoxFuture<'static, Result<String, Refusal>> {
        Box::pin(metrics::page(self.0.exporter.clone(), page, token))
    }
}

/// Looks for a link or a browser in this node's ledger. It may have just been created through another node, and
/// `unauthenticated` makes the page forget its key, so that error needs a ledger that has caught up.
async fn find_credential<T>(
    server: Arc<Server>,
    find: impl Fn(&Ledger) -> Option<T>,
    unknown: &'static str,
) -> Result<T, Refusal> {
    let cell = &server.common.cell;
    if let Some(found) = find(&cell.state()) {
        return Ok(found);
    }
    server.credential_catch_up.share(cell.catch_up()).await;
    let has_placer = cell.placer().is_some_and(|placer| placer == cell.me() || cell.peers.is_alive(placer));
    let hint = "get a new link with `covey ui --link`, or ask an admin to run `covey user add NAME`";
    match find(&cell.state()) {
        Some(found) => Ok(found),
        None if has_placer => Err(Refusal::new(ErrorCode::Unauthenticated, unknown, Some(hint))),
        None => {
            Err(no_quorum("this node cannot check the sign-in, because its ledger may be outdated".into()))
        }
    }
}

/// Serves the node's HTTPS port; does not return.
pub(crate) async fn serve_https(Port { listener, tls }: Port, server: Arc<Server>) {
    let keys = server.https.as_ref().map(|site| site.keys.clone()).unwrap_or_default();
    web::Server::listen(listener, Some(tls), Arc::new(Agent(server)), keys).await;
}

/// Peeks at the first byte on the local socket to detect HTTP. A frame starts with 0, and an HTTP request
/// with a capital letter.
pub(crate) async fn is_http(stream: &UnixStream) -> bool {
    let mut first = [0];
    let peek = || Ok(recv(stream.as_raw_fd(), &mut first, MsgFlags::MSG_PEEK)?);
    stream.async_io(Interest::READABLE, peek).await.is_ok() && first[0].is_ascii_uppercase()
}

/// Sends an HTTP error without parsing the request: 403 for `denied`, and 503 otherwise.
pub(crate) async fn refuse(stream: UnixStream, error: Refusal) -> std::io::Result<()> {
    let status = if error.code == ErrorCode::Denied { "403 Forbidden" } else { "503 Service Unavailable" };
    refuse_with(stream, status, error).await
}

/// Sends an HTTP error with the given status, without parsing the request.
pub(crate) async fn refuse_with(mut stream: UnixStream, status: &str, error: Refusal) -> std::io::Result<()> {
    // Discard any pending input, because closing with unread data would reset the connection.
    let _ = stream.try_read(&mut vec![0; MAX_REFUSED_BYTES as usize]);
    let body = json!({"error": error}).to_string();
    let head = format!("HTTP/1.1 {status}\r\ncontent-type: application/json\r\nconnection: close");
    stream.write_all(format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes()).await
}
