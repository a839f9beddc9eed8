//! Both ends of the ordered stream that carries a session between the placer and an agent
//! (PROTOCOL ordered-session). They only convert between frames and events, and make no decisions.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use agent_core::cell::standby::{Base, shorten};
use api::PROTOCOL;
use gossip::frame::{self, FrameError};
use host::ticks::next_tick;
use model::ids::NodeId;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, split},
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    time::{sleep, timeout_at},
};
use wire::{
    FromAgent, Hello, PlacerCommand, SessionId, ToAgent, Welcome,
    standby::{FirstReport, Greeting},
};

use crate::cell::standby::OwnReport;

/// The heartbeat interval of a placer that has nothing else to send. Idle connections time out after 30 s.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// Heartbeat timers expire at multiples of this time, so that those of many sessions wake the placer once.
const HEARTBEAT_RESOLUTION: Duration = Duration::from_millis(100);
/// No further order is added to a write of this size.
const MAX_WRITE_BYTES: usize = 64 << 10;
/// In a large cell, the stream of a session that was replaced is kept for this long
/// (PROTOCOL paced-failover).
const REPLACED_STREAM_DELAY: Duration = Duration::from_secs(10);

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
    #[error("the node's first report does not match its standby report; the next session gets a full report")]
    Difference,
}

/// An event from the agent's end of a session to the node's loop.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "nearly all events are orders")]
pub enum AgentEnd {
    /// A placer wants to open a session. The response and all later messages are sent to `out`.
    Hello {
        hello: Hello,
        nonce: u64,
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
    own: &OwnReport,
    tell: impl Fn(AgentEnd),
) -> Result<(), SessionError> {
    let (mut read, mut write) = split(stream);
    let Greeting { hello, mut standby } = frame::read(&mut read).await?.ok_or(SessionError::Closed)?;
    if hello.protocol != PROTOCOL {
        return Err(SessionError::Protocol(hello.protocol));
    }
    own.greeted_by(hello.placer);
    let (out, mut outbox) = unbounded_channel();
    tell(AgentEnd::Hello { hello, nonce: random_nonce(), out });
    let Some(ToPlacer::Welcome(welcome)) = outbox.recv().await else {
        return Err(SessionError::Closed);
    };
    frame::write(&mut write, &welcome).await?;
    let Welcome::Open { session, .. } = welcome else {
        // The session was refused, so the stream is dropped even if it cannot be closed cleanly.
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
                match standby.take() {
                    Some(digest) => {
                        let first = shorten(own.base().as_deref(), digest, report);
                        frame::write(&mut write, &first).await?
                    }
                    None => frame::write(&mut write, &*report).await?,
                }
            }
            // The node's core has a newer session, and ignores what still arrives on this one.
            if own.base().is_some() {
                sleep(REPLACED_STREAM_DELAY).await;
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
    Opened { node: NodeId, session: SessionId, orders: UnboundedSender<Box<ToAgent>> },
    Report { node: NodeId, report: Box<FromAgent> },
    Closed { node: NodeId, session: SessionId },
}

/// The parameters with which a placer opens a session.
pub struct Opening {
    pub hello: Hello,
    /// The node's standby report, if the placer has one.
    pub standby: Option<Box<Base>>,
    /// Whether the cell is large. In a large cell, a session that carries reports needs no heartbeats
    /// (PROTOCOL voter-connections).
    pub is_large: bool,
}

/// Opens a session with `node` on `stream`, and serves it until it ends.
pub async fn placer_end<S: AsyncRead + AsyncWrite>(
    stream: S,
    node: NodeId,
    Opening { hello, standby, is_large }: Opening,
    tell: impl Fn(PlacerEnd),
) -> Result<(), SessionError> {
    let (mut read, mut write) = split(stream);
    frame::write(&mut write, &Greeting { hello, standby: standby.as_deref().map(Base::digest) }).await?;
    let session = match frame::read(&mut read).await?.ok_or(SessionError::Closed)? {
        Welcome::Open { session, .. } => session,
        Welcome::Promised(newer) => return Err(SessionError::Promised(newer.index)),
    };
    // The orders are boxed because even an empty channel has room for 32 of them.
    let (orders, mut outbox): (_, UnboundedReceiver<Box<ToAgent>>) = unbounded_channel();
    tell(PlacerEnd::Opened { node, session, orders });
    let has_reported = AtomicBool::new(false);
    let result = tokio::select! {
        result = async {
            if let Some(base) = standby {
                let Some(first) = frame::read(&mut read).await? else { return Ok(()) };
                if let FirstReport::Difference(_) = first {
                    tracing::debug!("node {node} has sent the difference to its standby report");
                }
                tell(PlacerEnd::Report { node, report: base.restore(first).ok_or(SessionError::Difference)? });
            }
            while let Some(report) = frame::read(&mut read).await? {
                has_reported.store(is_large, Relaxed);
                tell(PlacerEnd::Report { node, report: Box::new(report) });
            }
            Ok(())
        } => result,
        result = async {
            loop {
                let due = next_tick(HEARTBEAT_RESOLUTION) + HEARTBEAT_INTERVAL;
                match timeout_at(due, outbox.recv()).await {
                    Ok(Some(order)) => write_orders(&mut write, &order, &mut outbox).await?,
                    Ok(None) => return Ok(()),
                    Err(_) if has_reported.swap(false, Relaxed) => {}
                    Err(_) => frame::write(&mut write, &ToAgent::new(session, PlacerCommand::Heartbeat)).await?,
                }
            }
        } => result,
    };
    tell(PlacerEnd::Closed { node, session });
    result
}

/// Writes an order together with those that wait behind it, so that they share packets.
async fn write_orders(
    to: &mut (impl AsyncWrite + Unpin),
    first: &ToAgent,
    waiting: &mut UnboundedReceiver<Box<ToAgent>>,
) -> Result<(), FrameError> {
    let mut bytes = frame::encode(first)?;
    while bytes.len() < MAX_WRITE_BYTES
        && let Ok(next) = waiting.try_recv()
    {
        bytes.extend(frame::encode(&*next)?);
    }
    to.write_all(&bytes).await.map_err(FrameError::Broken)?;
    to.flush().await.map_err(FrameError::Broken)
}

/// Returns a new random number, which forms one side's half of a session id.
pub fn random_nonce() -> u64 {
    let mut bytes = [0; 8];
    // The system's random generator cannot fail after the machine has booted. If it did, the part of the
    // other side would still make the ids of sessions unique.
    let _ = ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut bytes);
    u64::from_le_bytes(bytes)
}
