//! The agent as the backend of the HTTP API. HTTP requests take the same path as those from the command line.

use std::{io::Cursor, os::fd::AsRawFd, sync::Arc};

use api::{
    Reply, Request,
    http::{KeysEnded, Link, NewKey},
};
use futures_util::{
    StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use gossip::{frame, tls::PRINCIPAL_CERTIFICATE_LIFETIME};
use host::clock;
use model::error::{ErrorCode, Refusal};
use nix::sys::socket::{MsgFlags, recv};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, Interest, duplex, split},
    net::UnixStream,
};
use web::{Backend, Caller, MetricsPage, Server};

use super::{MAX_REFUSED_BYTES, Out, Services, client_with, invalid};
use crate::https::Port;

/// The size of the per-request buffer between the agent and the HTTP server.
const BUFFER_BYTES: usize = 64 << 10;

pub(super) struct Agent(pub(super) Arc<Services>);

impl Backend for Agent {
    fn call(&self, caller: &Caller, request: Request) -> BoxStream<'static, Reply> {
        let encoded = match frame::encode(&request) {
            Ok(encoded) => Cursor::new(encoded),
            Err(why) => return stream::iter([Reply::Error(invalid(why))]).boxed(),
        };
        let services = self.0.clone();
        let (replies, ours) = duplex(BUFFER_BYTES);
        let from = caller.clone();
        let (read, write) = split(ours);
        tokio::spawn(async move {
            client_with(Some(request.call), &mut encoded.chain(read), Out::new(write), from, &services).await
        });
        stream::unfold(replies, |mut replies| async {
            Some((frame::read(&mut replies).await.ok()??, replies))
        })
        .boxed()
    }

    fn metrics(
        &self,
        page: MetricsPage,
        token: Option<String>,
    ) -> BoxFuture<'static, Result<String, Refusal>> {
        Box::pin(super::metrics::page(self.0.clone(), page, token))
    }
}

/// Serves the node's HTTPS port; does not return.
pub(crate) async fn serve_https(Port { listener, tls }: Port, services: Arc<Services>) {
    let keys = services.https.as_ref().map(|site| site.keys.clone()).unwrap_or_default();
    Server::listen(listener, Some(tls), Arc::new(Agent(services)), keys).await;
}

/// Peeks at the first byte on the local socket to detect HTTP. A frame starts with 0, and an HTTP request
/// with a capital letter.
pub(super) async fn is_http(stream: &UnixStream) -> bool {
    let mut first = [0];
    let peek = || Ok(recv(stream.as_raw_fd(), &mut first, MsgFlags::MSG_PEEK)?);
    stream.async_io(Interest::READABLE, peek).await.is_ok() && first[0].is_ascii_uppercase()
}

/// Sends an HTTP error without parsing the request: 403 for `denied`, and 503 otherwise.
pub(super) async fn refuse(stream: UnixStream, error: Refusal) -> std::io::Result<()> {
    let status = if error.code == ErrorCode::Denied { "403 Forbidden" } else { "503 Service Unavailable" };
    refuse_with(stream, status, error).await
}

/// Sends an HTTP error with the given status, without parsing the request.
pub(super) async fn refuse_with(mut stream: UnixStream, status: &str, error: Refusal) -> std::io::Result<()> {
    // Discard any pending input, because closing with unread data would reset the connection.
    let _ = stream.try_read(&mut vec![0; MAX_REFUSED_BYTES as usize]);
    let body = json!({"error": error}).to_string();
    let head = format!("HTTP/1.1 {status}\r\ncontent-type: application/json\r\nconnection: close");
    stream.write_all(format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes()).await
}

/// Creates an API key with the rights of the client's login.
pub(super) fn new_key(services: &Services, client: &Caller, options: NewKey) -> Result<Link, Refusal> {
    let Some(site) = &services.https else {
        let message = format!("the node {} does not serve HTTPS", services.name());
        let hint =
            "start its agent with --http 0.0.0.0:7412, ask another one with --node, or leave out --on-node";
        return Err(Refusal::conflict(message, hint));
    };
    check_lifetime(services, client, options.ttl_ms)?;
    let secret = site.keys.create(client.clone(), options)?;
    Ok(Link::new(&format!("https://{}", site.address), options, secret))
}

/// Checks that a key expires before the client's login, so that users cannot extend their access with a key.
fn check_lifetime(services: &Services, client: &Caller, ttl_ms: u64) -> Result<(), Refusal> {
    let ledger = services.cell.state();
    let mut logins = ledger.principals.get(&client.user).into_iter().flat_map(|user| &user.logins);
    let Some(login) = logins.find(|login| Some(&login.key) == client.login.as_ref()) else { return Ok(()) };
    let end_ms = login.at_ms.saturating_add(PRINCIPAL_CERTIFICATE_LIFETIME.as_millis() as u64);
    if clock::now().wall_ms.saturating_add(ttl_ms) < end_ms {
        return Ok(());
    }
    let message = format!("a key must end before your login, which expires at {}", clock::rfc3339(end_ms));
    Err(Refusal::new(ErrorCode::Invalid, message, Some("give a shorter --ttl, or log in again")))
}

pub(super) fn end_keys(services: &Services, client: &Caller) -> Result<KeysEnded, Refusal> {
    let keys = services.https.as_ref().map_or(Ok(0), |site| site.keys.end_all(&client.user))?;
    Ok(KeysEnded { keys })
}
