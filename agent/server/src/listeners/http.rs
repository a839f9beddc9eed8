//! The agent as the backend of the HTTP API. HTTP requests take the same path as those from the command line.

use std::{io::Cursor, os::fd::AsRawFd, sync::Arc};

use agent_control::errors::invalid;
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
use model::error::{ErrorCode, Refusal};
use nix::sys::socket::{MsgFlags, recv};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, Interest, duplex, split},
    net::UnixStream,
};
use web::{Backend, Caller, Channels, MetricsPage, TokenCaller};

use super::strangers::MAX_REFUSED_BYTES;
use crate::{
    dispatch::{serve_call, state::Server},
    https::Port,
    observe::metrics,
    request::connection::Out,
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

    fn metrics(
        &self,
        page: MetricsPage,
        token: Option<String>,
    ) -> BoxFuture<'static, Result<String, Refusal>> {
        Box::pin(metrics::page(self.0.exporter.clone(), page, token))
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
