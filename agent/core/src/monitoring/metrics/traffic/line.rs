//! Parses the lines that `domains::proxy::logging` makes Caddy write.

use std::net::SocketAddrV4;

use api::observe::traffic::AccessEntry;
use model::{ids::JobKey, util::text::truncate};
use serde::Deserialize;

/// The logger's name continues with `OWNER/JOB ROUTE`.
const LOGGER_PREFIX: &str = "http.log.access.route.";
/// Caddy shortens each field that a client controls, so a request's line is never this long.
const MAX_LINE_BYTES: usize = 8 << 10;
const MAX_PATH_BYTES: usize = 256;
const MAX_USER_AGENT_BYTES: usize = 160;
const MAX_WORD_BYTES: usize = 48;

/// A request that the proxy has served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub job: JobKey,
    pub entry: AccessEntry,
}

#[derive(Deserialize)]
struct Line {
    /// In seconds since 1970.
    ts: f64,
    logger: String,
    request: Head,
    /// In seconds. Zero if the response was aborted.
    duration: f64,
    size: u64,
    status: u16,
    upstream: Option<String>,
    user_agent: Option<String>,
    grpc_header: Option<String>,
    grpc_trailer: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Head {
    client_ip: String,
    method: String,
    uri: String,
}

/// Parses one line. Returns `None` if it does not describe a request for a route.
pub fn parse(line: &[u8]) -> Option<Request> {
    if line.len() > MAX_LINE_BYTES {
        return None;
    }
    let line: Line = serde_json::from_slice(line).ok()?;
    let (job, route) = line.logger.strip_prefix(LOGGER_PREFIX)?.split_once(' ')?;
    let (owner, name) = job.rsplit_once('/')?;
    let grpc_status = line.grpc_trailer.iter().chain(&line.grpc_header).find_map(|text| text.parse().ok());
    let mut entry = AccessEntry {
        time_ms: (line.ts * 1e3) as u64,
        client: clean(line.request.client_ip, MAX_WORD_BYTES),
        route: route.to_owned(),
        method: clean(line.request.method, MAX_WORD_BYTES),
        path: clean(line.request.uri, MAX_PATH_BYTES),
        // Caddy logs zero if no handler has set a status, and sends 200.
        status: if line.status == 0 { 200 } else { line.status },
        grpc_status,
        bytes: line.size,
        duration_us: (line.duration > 0.0).then_some((line.duration * 1e6) as u64),
        user_agent: clean(line.user_agent.unwrap_or_default(), MAX_USER_AGENT_BYTES),
        ..AccessEntry::default()
    };
    if let Some(task) = line.upstream.as_deref().and_then(task_named) {
        entry.upstream = Some(task.address.to_string());
        entry.version = Some(task.version);
    }
    Some(Request { job: JobKey { owner: owner.into(), name: name.into() }, entry })
}

struct Task {
    address: SocketAddrV4,
    version: u64,
}

/// Parses the name by which the proxy has dialled a task, such as `10-61-2-7-8080.v3.web.ann.ZONE.:8080`.
fn task_named(name: &str) -> Option<Task> {
    let mut labels = name.split('.');
    let address = labels.next()?.replacen('-', ".", 3).replace('-', ":").parse().ok()?;
    let version = labels.next()?.strip_prefix('v')?.parse().ok()?;
    Some(Task { address, version })
}

fn clean(mut text: String, most: usize) -> String {
    text.retain(|letter| !letter.is_control());
    truncate(text, most)
}

impl Request {
    /// Returns the status under which the request is counted. gRPC reports failures with the HTTP status 200, so they
    /// get the equivalents that `google.rpc.Code` defines.
    pub(super) fn code(&self) -> u16 {
        match self.entry.grpc_status.filter(|_| self.entry.status == 200) {
            None | Some(0) => self.entry.status,
            Some(1) => 499,
            Some(3 | 9 | 11) => 400,
            Some(4) => 504,
            Some(5) => 404,
            Some(6 | 10) => 409,
            Some(7) => 403,
            Some(8) => 429,
            Some(12) => 501,
            Some(14) => 503,
            Some(16) => 401,
            Some(_) => 500,
        }
    }

    /// Whether the status says that no task has responded. Caddy sends 503 if it knows no task at all.
    pub(super) fn is_bad_gateway(&self) -> bool {
        self.entry.status == 502 || self.entry.status == 503 && self.entry.upstream.is_none()
    }
}
