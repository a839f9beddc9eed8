//! The two directions of a client's connection, and the ways in which a call can end.

use std::time::Duration;

use agent_control::errors::no_quorum;
use api::{Reply, documents::change::ReleaseName};
use gossip::{
    frame::{self, FrameError},
    parts::{self, Part},
};
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
};
use serde::Serialize;
use serde_json::json;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::timeout,
};

use super::forward::ForwardError;

/// Data from the client.
pub(crate) type Incoming<'a> = &'a mut (dyn AsyncRead + Send + Unpin);

/// Where a call's response is written. A write error means that the client has disconnected, and ends the
/// call.
pub(crate) struct Out {
    write: Box<dyn AsyncWrite + Send + Unpin>,
    /// Whether any reply has been sent.
    pub(crate) has_replied: bool,
    /// Whether a write is incomplete. If it was cancelled, the client cannot parse anything that follows.
    pub(crate) is_writing: bool,
    /// The release that the response names, for the audit log.
    pub(crate) release: Option<ReleaseName>,
}

impl Out {
    pub(crate) fn new(write: impl AsyncWrite + Send + Unpin + 'static) -> Out {
        Out { write: Box::new(write), has_replied: false, is_writing: false, release: None }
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
    pub(crate) async fn item(&mut self, document: impl Serialize) -> Answered {
        let reply = Reply::Item(json!(document));
        // A slow client must not keep a large document in memory twice.
        drop(document);
        self.send(&reply).await
    }

    /// Tells the client that its upload is accepted.
    pub(crate) async fn request_upload(&mut self) -> Answered {
        self.item(json!({})).await
    }

    pub(crate) async fn progress(&mut self, what: &str, done: u64, total: u64) -> Answered {
        self.send(&Reply::Progress { what: what.into(), done, total }).await
    }

    /// Waits for `work`, and sends the client a progress message after each `interval`.
    pub(crate) async fn during<F: Future>(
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
pub(crate) type Answered = Result<(), Stopped>;

/// The placer's response to a change.
pub(crate) type Decided<T> = Result<T, ForwardError>;

/// The response to another node's query.
pub(crate) type PeerAnswer = Result<wire::peer_request::PeerResponse, Refusal>;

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
            ForwardError::NotReady(why) | ForwardError::Broken(why) => Stopped::Refused(no_quorum(why)),
        }
    }
}

/// Returns when the client disconnects. A client sends one frame, so any later data, usually the end of the
/// stream, means that it has disconnected.
pub(crate) async fn wait_for_disconnect(read: Incoming<'_>) {
    // Data, end of stream and an error all mean that the client is gone.
    let _ = read.read(&mut [0]).await;
}

/// Ends a stream. A stream that has started has its own last part, so only an error is sent here.
pub(crate) async fn finish_stream(out: &mut Out, result: Answered) -> Result<(), FrameError> {
    match result {
        Ok(()) => out.write.shutdown().await.map_err(FrameError::Broken),
        refused => finish(out, refused).await,
    }
}

pub(crate) async fn finish(out: &mut Out, result: Answered) -> Result<(), FrameError> {
    let last = match result {
        Ok(()) => Reply::End,
        Err(Stopped::Refused(refusal)) => Reply::Error(refusal),
        Err(Stopped::NotPlacer(placer)) => Reply::NotPlacer { placer },
        Err(Stopped::Frame(error)) => return Err(error),
    };
    frame::write(&mut out.write, &last).await?;
    out.write.shutdown().await.map_err(FrameError::Broken)
}
