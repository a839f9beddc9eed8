//! Reads and validates clients' requests. Each text and each list in a request has a maximum length. The
//! memory that requests use while they are read and served is limited too, for each principal and for all
//! principals together. A request that exceeds the limit waits for free memory, and is refused after a
//! timeout.

use std::{fmt::Display, sync::Arc, time::Duration};

use agent_control::{errors::invalid, turns::PerPrincipal, upgrades};
use api::{MAX_JSON_BYTES, MAX_PARSED_BYTES, PROTOCOL, Request, parsed_bytes};
use gossip::frame::{self, FrameError};
use ledger::{ROOT, RequestStamp};
use model::{
    error::{ErrorCode, Refusal},
    ids::{NodeId, Principal},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncReadExt, copy, sink},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use super::{connection::Stopped, unknown_fields};

/// The minimum memory charged to a request. It covers the stream, the task and the response.
const MIN_REQUEST_BYTES: usize = 16 << 10;
/// Maximum memory for the requests of one principal.
const MAX_PRINCIPAL_BYTES: usize = 32 << 20;
/// Maximum memory for the requests of all principals except root on the local socket, so that other clients
/// cannot lock out the operator.
const MAX_TOTAL_BYTES: usize = 128 << 20;
/// The maximum number of open requests per user. Each may occupy one of the 256 streams to another node,
/// which Raft also needs.
const MAX_OPEN_REQUESTS: usize = 128;
/// The maximum number of open requests from all tasks of one owner. Together with the owner's own requests,
/// they must leave some of the 256 streams to another node free.
const MAX_OPEN_TASK_REQUESTS: usize = 96;
/// The maximum number of open job and task list requests per user. Each response may occupy 40 MiB until the
/// client has read it.
const MAX_OPEN_LISTS: usize = 4;
/// The timeout for waiting for free memory, and for receiving the rest of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Limits the memory for requests, in bytes.
pub(crate) struct Intake {
    all: Arc<Semaphore>,
    each: PerPrincipal<MAX_PRINCIPAL_BYTES>,
    open: PerPrincipal<MAX_OPEN_REQUESTS>,
    open_of_tasks: PerPrincipal<MAX_OPEN_TASK_REQUESTS>,
    lists: PerPrincipal<MAX_OPEN_LISTS>,
    patience: Duration,
}

/// Memory that is reserved for a request. Dropping the value releases it.
pub(crate) type Held = Vec<OwnedSemaphorePermit>;

impl Default for Intake {
    fn default() -> Intake {
        Intake {
            all: Arc::new(Semaphore::new(MAX_TOTAL_BYTES)),
            each: PerPrincipal::default(),
            open: PerPrincipal::default(),
            open_of_tasks: PerPrincipal::default(),
            lists: PerPrincipal::default(),
            patience: REQUEST_TIMEOUT,
        }
    }
}

impl Intake {
    /// Reads one request and reserves memory for it until it has been served. Returns `None` if the stream
    /// ended before the request started.
    ///
    /// # Errors
    /// Returns `invalid` if the request is too long or malformed, `over_quota` if not enough memory became
    /// free before the timeout, and a frame error if the stream broke.
    pub(crate) async fn read(
        &self,
        from: &mut (impl AsyncRead + Unpin),
        principal: &Principal,
    ) -> Result<Option<(Request, Held)>, Stopped> {
        let Some(length) = frame::length(from).await.map_err(Stopped::Frame)? else { return Ok(None) };
        if length > MAX_JSON_BYTES {
            // Read and discard the rest, because a client that is still sending would not read the response.
            let mut rest = from.take(length.min(frame::MAX_FRAME_BYTES) as u64);
            // The request is rejected whether or not draining succeeds.
            let _ = timeout(self.patience, copy(&mut rest, &mut sink())).await;
            return Err(too_long("bytes of JSON", length, MAX_JSON_BYTES).into());
        }
        let mut held = self.take(principal, MIN_REQUEST_BYTES + length).await?;
        let json = match timeout(self.patience, frame::body(from, length)).await {
            Ok(json) => json.map_err(Stopped::Frame)?,
            Err(_) => return Err(Stopped::Frame(FrameError::Broken(std::io::ErrorKind::TimedOut.into()))),
        };
        if principal.is_task() {
            held.push(self.open_of_tasks.semaphore(principal).try_acquire_owned().map_err(|_| {
                let owner = principal.owner();
                let most = MAX_OPEN_TASK_REQUESTS;
                let message =
                    format!("the tasks of `{owner}` have {most} open requests to this node, the maximum");
                Refusal::over_quota(message, "close some of them and try again")
            })?);
        } else if principal.0 != ROOT {
            held.push(self.open.semaphore(principal).try_acquire_owned().map_err(|_| {
                let message = format!("you have {MAX_OPEN_REQUESTS} open requests to this node, the maximum");
                Refusal::over_quota(message, "close some of them, or use another node: --node HOST:PORT")
            })?);
        }
        let values = parsed_bytes(&json);
        if values > MAX_PARSED_BYTES {
            return Err(too_long("bytes in memory", values, MAX_PARSED_BYTES).into());
        }
        held.append(&mut self.take(principal, values).await?);
        let request = parse(&json)?;
        if principal.0 != ROOT && request.call.rules().is_large() {
            let turn = timeout(self.patience, self.lists.semaphore(principal).acquire_owned()).await;
            held.push(turn.ok().and_then(Result::ok).ok_or_else(|| {
                let message = format!("this node is sending you {MAX_OPEN_LISTS} lists already, the maximum");
                Refusal::over_quota(message, "try again when other requests have finished")
            })?);
        }
        Ok(Some((request, held)))
    }

    async fn take(&self, principal: &Principal, bytes: usize) -> Result<Held, Refusal> {
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX);
        let own = (self.each.semaphore(principal), "your requests", MAX_PRINCIPAL_BYTES);
        let all =
            (principal.0 != ROOT).then(|| (self.all.clone(), "the requests of all users", MAX_TOTAL_BYTES));
        let mut held = Vec::new();
        for (room, whose, most) in [Some(own), all].into_iter().flatten() {
            let Ok(Ok(permit)) = timeout(self.patience, room.acquire_many_owned(permits)).await else {
                let message =
                    format_args!("{whose} to this node have reached the memory limit of {} MiB", most >> 20);
                let hint = "try again when other requests have finished, or through another node";
                return Err(Refusal::over_quota(message, hint));
            };
            held.push(permit);
        }
        Ok(held)
    }
}

/// Validates a request that a client sent to `node`. Returns the principal and request id, which together
/// identify the request.
///
/// # Errors
/// Returns `invalid` if the request uses a different protocol version, or if one of its strings or lists is
/// too long.
pub(crate) fn admit(request: &Request, node: NodeId) -> Result<RequestStamp, Refusal> {
    if request.protocol != PROTOCOL {
        let hint = format!("use the command of covey {}, which this agent runs", upgrades::version());
        let message = format!("this agent speaks {PROTOCOL}, the client `{}`", request.protocol);
        return Err(Refusal::new(ErrorCode::Invalid, message, Some(&hint)));
    }
    request
        .check()
        .map_err(|long| Refusal::new(ErrorCode::Invalid, format_args!("the request's {long}"), None))?;
    let principal = request.principal.clone();
    let principal = principal.ok_or_else(|| invalid("the request has no principal"))?;
    Ok(RequestStamp { principal, id: request.id.clone(), node: Some(node) })
}

fn parse(json: &[u8]) -> Result<Request, Refusal> {
    let request: Request = serde_json::from_slice(json).map_err(not_understood)?;
    let sent: Value = serde_json::from_slice(json).map_err(not_understood)?;
    match unknown_fields::find(&sent["call"], &json!(request.call)) {
        Some(path) => Err(not_understood(format_args!("unknown field `call{path}`"))),
        None => Ok(request),
    }
}

/// The usual cause is a client of another version, with a call or an option that this agent does not have.
fn not_understood(error: impl Display) -> Refusal {
    let version = upgrades::version();
    let message = format!("this agent runs covey {version}, and does not understand the request: {error}");
    let hint = format!(
        "if `covey version` shows another version, use the client of covey {version}, or upgrade the cell"
    );
    Refusal::new(ErrorCode::Invalid, message, Some(&hint))
}

fn too_long(unit: &str, length: usize, most: usize) -> Refusal {
    invalid(format!("the request has {length} {unit}, and at most {most} are allowed"))
}

#[cfg(test)]
mod tests;
