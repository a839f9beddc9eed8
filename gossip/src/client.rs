//! The client's side of a request.

use std::{
    io,
    net::SocketAddr,
    path::Path,
    pin::Pin,
    task::{Context, Poll},
};

use api::{Reply, Request};
use model::error::{ErrorCode, Refusal};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::mpsc,
};

use crate::{
    frame::{self, FrameError},
    parts::{self, Part, Parts},
    tls::ClientCredentials,
    transport::{self, JoinError, OnRenewal, Renewals},
};

/// The timeout for connecting to an agent on the same machine. `transport` has its own timeout for network
/// connections.
#[cfg(unix)]
const CONNECT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);

/// A request failed or was refused.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("no agent is listening on {path}: {source}")]
    Connect { path: String, source: io::Error },
    #[error(transparent)]
    Reach(#[from] JoinError),
    #[error("the agent's reply was interrupted: {0}")]
    Frame(#[from] FrameError),
    #[error("the agent closed the connection without a response")]
    Closed,
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// The replies to a request.
pub struct ReplyStream {
    outgoing: Box<dyn AsyncWrite + Send + Sync + Unpin>,
    incoming: Box<dyn AsyncRead + Send + Sync + Unpin>,
}

/// The read half of a stream. It keeps the connection's certificate renewal handler alive.
struct Incoming {
    stream: quinn::RecvStream,
    _renewals: Option<Renewals>,
}

impl AsyncRead for Incoming {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        AsyncRead::poll_read(Pin::new(&mut self.stream), cx, to)
    }
}

/// Sends `request` to the agent that listens on `socket`.
pub async fn send(socket: &Path, request: &Request) -> Result<ReplyStream, ClientError> {
    let mut stream = connect(socket).await?;
    frame::write(&mut stream.outgoing, request).await?;
    Ok(stream)
}

/// Sends `request` on a task's socket. The first frame is the contents of the file `credential`.
pub async fn send_as_task(
    socket: &Path,
    credential: &Path,
    request: &Request,
) -> Result<ReplyStream, ClientError> {
    let mut stream = connect(socket).await?;
    // Read the credential only after connecting, because a starting agent renews it before it listens.
    let text = std::fs::read_to_string(credential).map_err(|why| {
        let message = format_args!("cannot read the task's credential {}: {why}", credential.display());
        Refusal::new(ErrorCode::Denied, message, None)
    })?;
    frame::write(&mut stream.outgoing, &text.trim()).await?;
    frame::write(&mut stream.outgoing, request).await?;
    Ok(stream)
}

/// No agent runs on Windows.
#[cfg(windows)]
async fn connect(socket: &Path) -> Result<ReplyStream, ClientError> {
    Err(ClientError::Connect { path: socket.display().to_string(), source: io::ErrorKind::NotFound.into() })
}

#[cfg(unix)]
async fn connect(socket: &Path) -> Result<ReplyStream, ClientError> {
    let failed = |source| ClientError::Connect { path: socket.display().to_string(), source };
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, tokio::net::UnixStream::connect(socket)).await;
    let connected = connected.map_err(|_| failed(io::ErrorKind::TimedOut.into()))?;
    let (incoming, outgoing) = connected.map_err(failed)?.into_split();
    Ok(ReplyStream { outgoing: Box::new(outgoing), incoming: Box::new(incoming) })
}

/// Sends `request` to the node at `to`, authenticated with `me`. If the cell's authority is rotated while the
/// replies are being read, `take` receives the client's new certificate.
pub async fn send_to(
    to: SocketAddr,
    me: &ClientCredentials,
    request: &Request,
    take: Option<OnRenewal>,
) -> Result<ReplyStream, ClientError> {
    let (mut stream, renewals) = transport::request(to, me, take).await?;
    stream.write(request).await?;
    let incoming = Box::new(Incoming { stream: stream.incoming, _renewals: renewals });
    Ok(ReplyStream { outgoing: Box::new(stream.outgoing), incoming })
}

/// The read and write halves of a stream that goes on to carry parts (`crate::parts`).
pub type StreamHalves = (Box<dyn AsyncRead + Send + Unpin>, Box<dyn AsyncWrite + Send + Unpin>);

impl ReplyStream {
    /// The replies on a connection whose request has been sent in another way.
    pub fn new(
        incoming: impl AsyncRead + Send + Sync + Unpin + 'static,
        outgoing: impl AsyncWrite + Send + Sync + Unpin + 'static,
    ) -> ReplyStream {
        ReplyStream { outgoing: Box::new(outgoing), incoming: Box::new(incoming) }
    }

    /// Waits for the item that precedes a stream of parts, and returns a channel for each direction. Dropping the receiver
    /// ends the connection.
    pub async fn into_channels(mut self) -> Result<(mpsc::Sender<Part>, mpsc::Receiver<Part>), ClientError> {
        while !matches!(self.next().await?.ok_or(ClientError::Closed)?, Reply::Item(_)) {}
        let (input, queued) = mpsc::channel(1);
        let (received, output) = mpsc::channel(1);
        tokio::spawn(exchange_parts(self.into_halves(), queued, received));
        Ok((input, output))
    }

    /// The rest of the stream, and its write half. Dropping the write half ends the connection.
    pub fn into_halves(self) -> StreamHalves {
        (self.incoming, self.outgoing)
    }

    /// The next reply; `None` after the last.
    pub async fn next(&mut self) -> Result<Option<Reply>, ClientError> {
        match frame::read(&mut self.incoming).await? {
            Some(Reply::End) => Ok(None),
            Some(Reply::Error(refusal)) => Err(refusal.into()),
            Some(reply) => Ok(Some(reply)),
            None => Err(ClientError::Closed),
        }
    }
}

/// Sends the `queued` parts and passes on the node's, until the stream ends or nobody wants them.
async fn exchange_parts(
    (from, mut to): StreamHalves,
    mut queued: mpsc::Receiver<Part>,
    received: mpsc::Sender<Part>,
) {
    let send = async {
        while let Some(part) = queued.recv().await {
            // A node that stops reading sends the reason in its own parts.
            let _ = parts::write(&mut to, &part).await;
        }
        std::future::pending::<()>().await;
    };
    let receive = async {
        let mut parts = Parts::new(from);
        while let Ok(Some(part)) = parts.next().await {
            if received.send(part).await.is_err() {
                break;
            }
        }
    };
    tokio::select! {
        () = send => {}
        () = receive => {}
        () = received.closed() => {}
    }
}
