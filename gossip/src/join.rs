//! Both sides of a join request. The client has no certificate yet and identifies itself with a token.

use std::{
    net::SocketAddr,
    time::{Duration, UNIX_EPOCH},
};

use api::PROTOCOL;
use model::{
    error::{ErrorCode, Refusal},
    ids::CellId,
};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::timeout;
use wire::join::{
    CertificateRequest, JoinCredentials, JoinRequest, JoinResponse, MAX_REQUEST_BYTES, MAX_RESPONSE_BYTES,
};

use crate::{
    frame::FrameError,
    tls::{Binding, Key, TlsError, Verify},
    transport::{self, Invitation, JoinError, Stream},
};

/// How long the member waits for the client to send its request, and to receive the response.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the client waits for the response. The member may first have to find the placer, which in turn
/// may have to wait for a quorum.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum clock skew between a new node and the cell, which is the most that certificates tolerate.
const MAX_CLOCK_OFFSET: Duration = Duration::from_secs(3600);
/// What to do about a wrong clock.
pub const SET_CLOCK: &str = "set the clock (timedatectl set-ntp true, or chrony), and join again";
/// The version of this build.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A join request got no response.
#[derive(Debug, thiserror::Error)]
pub enum RequestJoinError {
    #[error(transparent)]
    Connect(#[from] JoinError),
    #[error("{to} did not answer within {} s", RESPONSE_TIMEOUT.as_secs())]
    Silent { to: SocketAddr },
    #[error("{to} did not answer: {source}")]
    Frame { to: SocketAddr, source: FrameError },
    #[error("{to} closed the connection without a response")]
    Closed { to: SocketAddr },
    #[error(transparent)]
    Key(#[from] TlsError),
}

/// Sends a join request to the member at `to`. The secret in `whom` is sent only if the peer is a member of
/// `cell`.
pub async fn request_join(
    to: SocketAddr,
    cell: &CellId,
    key: &Key,
    whom: JoinCredentials,
) -> Result<JoinResponse, RequestJoinError> {
    request_join_from(None, to, cell, key, whom).await
}

/// Like [`request_join`], but from the port on which `invitation` arrived, if there is one.
pub async fn request_join_from(
    invitation: Option<&Invitation>,
    to: SocketAddr,
    cell: &CellId,
    key: &Key,
    whom: JoinCredentials,
) -> Result<JoinResponse, RequestJoinError> {
    let (mut stream, binding) = transport::join(invitation, to, cell).await?;
    let join = JoinRequest {
        protocol: PROTOCOL.into(),
        version: VERSION.into(),
        proof: key.prove(&binding)?,
        request: CertificateRequest { public_key: key.public().clone(), credentials: whom },
        time_ms: Some(now_ms()),
    };
    let talk = async {
        // A member that refuses the request early resets the stream, so writing fails. Its response can still be read.
        let wrote = stream.write(&join).await;
        // This fails only if the stream is already closed. The read below determines the outcome.
        let _ = stream.outgoing.finish();
        match (stream.read_at_most(MAX_RESPONSE_BYTES).await, wrote) {
            (Ok(Some(joined)), _) => Ok(joined),
            (Ok(None), Ok(())) => Err(RequestJoinError::Closed { to }),
            (Err(source), _) | (Ok(None), Err(source)) => Err(RequestJoinError::Frame { to, source }),
        }
    };
    timeout(RESPONSE_TIMEOUT, talk).await.map_err(|_| RequestJoinError::Silent { to })?
}

/// Serves one join request. Checks what can be checked without the ledger; `decide` does the rest. Returns when the
/// response was received, or when the client has gone.
pub async fn answer<Deciding: Future<Output = JoinResponse>>(
    mut stream: Stream,
    binding: Binding,
    decide: impl FnOnce(CertificateRequest) -> Deciding,
) -> Result<(), FrameError> {
    let read = timeout(MESSAGE_TIMEOUT, stream.read_at_most::<Value>(MAX_REQUEST_BYTES)).await;
    let joined = match read {
        Err(_) | Ok(Ok(None)) => return Ok(()),
        Ok(Err(FrameError::Broken(source))) => return Err(FrameError::Broken(source)),
        Ok(Err(other)) => JoinResponse::Refused(malformed(&other.to_string())),
        Ok(Ok(Some(value))) => match check(value, &binding) {
            Ok(wanted) => decide(wanted).await,
            Err(refusal) => JoinResponse::Refused(refusal),
        },
    };
    stream.write(&joined).await?;
    // The response has been written, and nothing more can be done if the client does not acknowledge it.
    let _ = timeout(MESSAGE_TIMEOUT, stream.finish()).await;
    Ok(())
}

/// The fields that every version of a `JoinRequest` has.
#[derive(Deserialize)]
struct JoinHeader {
    protocol: String,
    #[serde(default)]
    version: String,
}

fn check(value: Value, binding: &Binding) -> Result<CertificateRequest, Refusal> {
    let spoken = JoinHeader::deserialize(&value).map_err(|e| malformed(&e.to_string()))?;
    if spoken.protocol != PROTOCOL {
        let message = format!(
            "this cell uses {PROTOCOL} (covey {VERSION}), the new member {} (covey {})",
            spoken.protocol, spoken.version
        );
        let hint = format!(
            "different major versions do not work together: install covey {VERSION} on the new member"
        );
        return Err(Refusal::new(ErrorCode::Invalid, message, Some(&hint)));
    }
    let join = JoinRequest::deserialize(value).map_err(|e| malformed(&e.to_string()))?;
    if !join.request.public_key.is_proven(binding, &join.proof) {
        let message = "the client has not proved that it holds the key for the certificate";
        return Err(Refusal::new(ErrorCode::Denied, message, None));
    }
    if let (JoinCredentials::Node { .. } | JoinCredentials::Rejoining { .. }, Some(time_ms)) =
        (&join.request.credentials, join.time_ms)
    {
        check_clock(time_ms, now_ms())?;
    }
    Ok(join.request)
}

fn now_ms() -> u64 {
    let now = crate::tls::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

/// Rejects a joining node whose clock is too far from the cell's (PROTOCOL join-checks).
fn check_clock(theirs_ms: u64, own_ms: u64) -> Result<(), Refusal> {
    let offset = Duration::from_millis(theirs_ms.abs_diff(own_ms));
    if offset <= MAX_CLOCK_OFFSET {
        return Ok(());
    }
    let hours = offset.as_secs_f64() / 3600.0;
    let which = if theirs_ms > own_ms { "ahead of" } else { "behind" };
    let message = format_args!("the clock of the new node is {hours:.1} hours {which} that of the cell");
    Err(Refusal::new(ErrorCode::Invalid, message, Some(SET_CLOCK)))
}

fn malformed(why: &str) -> Refusal {
    let hint = format!("is the client's covey much newer than this member's ({VERSION})?");
    Refusal::new(ErrorCode::Invalid, format_args!("invalid request to join: {why}"), Some(&hint))
}
