//! Sends a single GET request to a task on a new connection, for health checks and metrics.
//!
//! This uses a bare hyper connection rather than a pooled client. A node makes hundreds of checks a second,
//! and each one must find out whether the task still accepts connections.

use std::{
    io,
    net::SocketAddr,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use host::root_cause::root_cause;
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt, Empty, LengthLimitError, Limited};
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

use super::dial::dial;

/// Size limit of the status line and the headers of a response, in bytes.
const MAX_HEAD_BYTES: usize = 64 << 10;
/// How much of a response that is not HTTP is quoted in the error, in characters.
const MAX_QUOTED_CHARS: usize = 40;

/// A GET request. The caller sets the timeout.
pub(crate) struct Get<'a> {
    pub(crate) to: SocketAddr,
    /// The `host` header. Defaults to the address.
    pub(crate) host: Option<&'a str>,
    pub(crate) path: &'a str,
    pub(crate) user_agent: &'static str,
}

/// Why a request has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GetError {
    #[error("invalid request: {0}")]
    Request(#[from] http::Error),
    #[error(transparent)]
    Connect(#[from] io::Error),
    #[error("it does not respond with HTTP: {0:?}")]
    NotHttp(String),
    #[error("the connection was closed before the end of the response's headers")]
    Closed,
    #[error("response headers too large (limit {} KiB)", MAX_HEAD_BYTES >> 10)]
    HeadTooLarge,
    #[error("{}", root_cause(.0))]
    Protocol(hyper::Error),
    #[error("it answered {}", .0.as_u16())]
    Status(StatusCode),
    #[error("response too large (limit {} MiB)", .limit >> 20)]
    BodyTooLarge { limit: usize },
    #[error("the response is truncated: {0}")]
    CutShort(String),
}

impl Get<'_> {
    /// Returns the status of the response, without waiting for its body.
    pub(crate) async fn status(&self) -> Result<StatusCode, GetError> {
        self.send(|response| async move { Ok(response.status()) }).await
    }

    /// Returns the complete body of a response with the status 200, if it has at most `limit` bytes.
    pub(crate) async fn body(&self, limit: usize) -> Result<Bytes, GetError> {
        let read = |response: http::Response<Incoming>| async move {
            if response.status() != StatusCode::OK {
                return Err(GetError::Status(response.status()));
            }
            match Limited::new(response.into_body(), limit).collect().await {
                Ok(body) => Ok(body.to_bytes()),
                Err(error) if error.is::<LengthLimitError>() => Err(GetError::BodyTooLarge { limit }),
                Err(error) => Err(GetError::CutShort(root_cause(&*error))),
            }
        };
        self.send(read).await
    }

    /// Sends the request, and keeps the connection running while `read` handles the response.
    async fn send<T, F>(&self, read: impl FnOnce(http::Response<Incoming>) -> F) -> Result<T, GetError>
    where
        F: Future<Output = Result<T, GetError>>,
    {
        let request = Request::get(self.path)
            .header(header::HOST, self.host.map_or_else(|| self.to.to_string(), str::to_owned))
            .header(header::USER_AGENT, self.user_agent)
            .header(header::ACCEPT, "*/*")
            .header(header::CONNECTION, "close")
            .body(Empty::<Bytes>::new())?;
        let stream = WriteFirst { stream: dial(self.to).await?, has_written: false };
        let (mut sender, mut connection) = http1::Builder::new()
            .max_buf_size(MAX_HEAD_BYTES)
            .ignore_invalid_headers_in_responses(true)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(GetError::Protocol)?;
        let mut exchange =
            pin!(async move { read(sender.send_request(request).await.map_err(GetError::Protocol)?).await });
        let closed = async move {
            // An error of the connection also reaches the request or the body, which report it.
            let _ = (&mut connection).await;
            connection.into_parts().read_buf
        };
        tokio::select! {
            biased;
            unparsed = closed => exchange.await.map_err(|error| error.explained(&unparsed)),
            result = &mut exchange => result,
        }
    }
}

impl GetError {
    /// Replaces hyper's error with one that helps the task's owner. `unparsed` holds the bytes that the task
    /// has sent.
    fn explained(self, unparsed: &[u8]) -> GetError {
        match self {
            GetError::Protocol(_) if unparsed.len() >= MAX_HEAD_BYTES => GetError::HeadTooLarge,
            GetError::Protocol(error) if error.is_incomplete_message() => GetError::Closed,
            GetError::Protocol(error) if error.is_parse() && !unparsed.starts_with(b"HTTP/1.") => {
                let text = String::from_utf8_lossy(unparsed);
                match text.lines().next() {
                    Some(line) => GetError::NotHttp(line.trim().chars().take(MAX_QUOTED_CHARS).collect()),
                    None => GetError::Protocol(error),
                }
            }
            other => other,
        }
    }
}

/// A stream that cannot be read before something was written to it. Simple servers such as `nc -l` respond without
/// waiting for the request, and hyper rejects a response that arrives before it has sent the request.
struct WriteFirst {
    stream: TcpStream,
    has_written: bool,
}

impl AsyncRead for WriteFirst {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.has_written { Pin::new(&mut self.stream).poll_read(cx, buf) } else { Poll::Pending }
    }
}

impl AsyncWrite for WriteFirst {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, buf));
        if !std::mem::replace(&mut self.has_written, true) {
            // The same task reads, and `poll_read` has registered no waker.
            cx.waker().wake_by_ref();
        }
        Poll::Ready(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    /// Asks a server that responds at once, without waiting for the request.
    async fn status_of(response: String) -> Result<StatusCode, GetError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _ = stream.write_all(response.as_bytes()).await;
            let _ = stream.shutdown().await;
            let _ = stream.read_to_end(&mut Vec::new()).await;
        });
        Get { to, host: None, path: "/", user_agent: "test" }.status().await
    }

    #[tokio::test]
    async fn a_server_may_respond_before_the_request_and_without_carriage_returns() {
        assert_eq!(status_of("HTTP/1.0 200 OK\n\nok".into()).await.unwrap(), StatusCode::OK);
    }

    #[tokio::test]
    async fn headers_must_be_complete_and_of_bounded_size() {
        let closed = status_of(String::new()).await;
        assert!(matches!(closed, Err(GetError::Closed)), "{closed:?}");
        let large = status_of(format!("HTTP/1.1 200 OK\r\na: {}", "x".repeat(4 * MAX_HEAD_BYTES))).await;
        assert!(matches!(large, Err(GetError::HeadTooLarge)), "{large:?}");
    }
}
