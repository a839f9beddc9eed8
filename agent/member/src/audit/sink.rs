//! Sends the entries that this node writes to stdout or syslog, each as one line of JSON.

use std::{
    io::{self, Write},
    os::unix::net::UnixDatagram,
    path::Path,
    sync::mpsc::{SyncSender, sync_channel},
    thread,
};

use api::observe::audit::{AuditEntry, AuditSink};
use serde_json::json;

/// The maximum number of entries buffered for a slow reader.
const MAX_WAITING: usize = 4_096;
const SYSLOG_SOCKET: &str = "/dev/log";
/// The facility authpriv with the severity notice (RFC 3164).
const SYSLOG_PRIORITY: u8 = 10 * 8 + 5;

/// Starts the sink on its own thread, because a reader can block the writer indefinitely.
pub(super) fn start(sink: AuditSink) -> SyncSender<AuditEntry> {
    let (sender, entries) = sync_channel(MAX_WAITING);
    thread::spawn(move || {
        let mut has_failed = false;
        for entry in entries {
            let sent = match sink {
                AuditSink::Stdout => writeln!(io::stdout(), "{}", json!(entry)),
                AuditSink::Syslog => syslog(Path::new(SYSLOG_SOCKET), &entry),
            };
            if let (Err(error), false) = (&sent, has_failed) {
                tracing::warn!("cannot send the audit log to {sink:?}: {error}");
            }
            has_failed = sent.is_err();
        }
    });
    sender
}

pub(super) fn syslog(socket: &Path, entry: &AuditEntry) -> io::Result<()> {
    let line = format!("<{SYSLOG_PRIORITY}>covey: {}", json!(entry));
    UnixDatagram::unbound()?.send_to(line.as_bytes(), socket).map(drop)
}
