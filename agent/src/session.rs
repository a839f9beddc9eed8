//! Both ends of a session's stream (PROTOCOL 14). They convert frames to events and back, and decide nothing.

use std::time::Duration;

use gossip::frame::{self, FrameError};
use placement::ids::NodeId;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, split},
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    time::timeout,
};
use wire::{FromAgent, Hello, PROTOCOL, PlacerCommand, SessionId, ToAgent, Welcome};

/// Interval of heartbeats from a placer that has nothing else to send: idle connections end after 30 s.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// A session that could not be opened, or that failed before the end of its stream.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("the other side speaks `{0}`, this one {PROTOCOL}")]
    Protocol(String),
    #[error("the other side closed the stream before the session was open")]
    Closed,
    #[error("the node has promised a newer placer (activation {0})")]
    Promised(u64),
}

/// An event from the agent's end of a session to the node's loop.
#[derive(Debug)]
pub enum AgentEnd {
    /// A placer wants to open a session. The answer and all later messages are sent to `out`.
    Hello {
        hello: Hello,
        fresh: u64,
        out: UnboundedSender<ToPlacer>,
    },
    Order(ToAgent),
    Closed(SessionId),
}

/// A message from the node's loop to the placer.
#[derive(Debug)]
pub enum ToPlacer {
    Welcome(Welcome),
    Report(Box<FromAgent>),
}

/// Serves a stream that a placer has opened, until it ends.
pub async fn agent_end<S: AsyncRead + AsyncWrite>(
    stream: S,
    tell: impl Fn(AgentEnd),
) -> Result<(), SessionError> {
    let (mut read, mut write) = split(stream);
    let hello: Hello = frame::read(&mut read).await?.ok_or(SessionError::Closed)?;
    if hello.protocol != PROTOCOL {
        return Err(SessionError::Protocol(hello.protocol));
    }
    let (out, mut outbox) = unbounded_channel();
    tell(AgentEnd::Hello { hello, fresh: fresh(), out });
    let Some(ToPlacer::Welcome(welcome)) = outbox.recv().await else {
        return Err(SessionError::Closed);
    };
    frame::write(&mut write, &welcome).await?;
    let Welcome::Open { session, .. } = welcome else {
        let _ = write.shutdown().await;
        return Ok(());
    };
    let result = tokio::select! {
        result = async {
            while let Some(order) = frame::read::<ToAgent>(&mut read).await? {
                tell(AgentEnd::Order(order));
            }
            Ok(())
        } => result,
        result = async {
            while let Some(ToPlacer::Report(report)) = outbox.recv().await {
                frame::write(&mut write, &*report).await?;
            }
            Ok(())
        } => result,
    };
    tell(AgentEnd::Closed(session));
    result
}

/// An event from the placer's end of a session to the placer's loop.
#[derive(Debug)]
pub enum PlacerEnd {
    Opened { node: NodeId, session: SessionId, epoch: u64, orders: UnboundedSender<ToAgent> },
    Report { node: NodeId, report: Box<FromAgent> },
    Closed { node: NodeId, session: SessionId },
}

/// Opens a session with `node` on `stream`, and serves it until it ends.
pub async fn placer_end<S: AsyncRead + AsyncWrite>(
    stream: S,
    node: NodeId,
    hello: Hello,
    tell: impl Fn(PlacerEnd),
) -> Result<(), SessionError> {
    let (mut read, mut write) = split(stream);
    frame::write(&mut write, &hello).await?;
    let (session, epoch) = match frame::read(&mut read).await?.ok_or(SessionError::Closed)? {
        Welcome::Open { session, epoch } => (session, epoch),
        Welcome::Promised(newer) => return Err(SessionError::Promised(newer.index)),
    };
    let (orders, mut outbox): (_, UnboundedReceiver<ToAgent>) = unbounded_channel();
    tell(PlacerEnd::Opened { node, session, epoch, orders });
    let result = tokio::select! {
        result = async {
            while let Some(report) = frame::read(&mut read).await? {
                tell(PlacerEnd::Report { node, report: Box::new(report) });
            }
            Ok(())
        } => result,
        result = async {
            loop {
                match timeout(HEARTBEAT_INTERVAL, outbox.recv()).await {
                    Ok(Some(order)) => frame::write(&mut write, &order).await?,
                    Ok(None) => return Ok(()),
                    Err(_) => frame::write(&mut write, &ToAgent::new(session, PlacerCommand::Heartbeat)).await?,
                }
            }
        } => result,
    };
    tell(PlacerEnd::Closed { node, session });
    result
}

/// A random number that was not used before: one side's part of a session's id.
pub fn fresh() -> u64 {
    let mut bytes = [0; 8];
    // The system's random generator cannot fail after the machine has booted. If it did, the part of the
    // other side would still make the ids of sessions unique.
    let _ = ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut bytes);
    u64::from_le_bytes(bytes)
}
