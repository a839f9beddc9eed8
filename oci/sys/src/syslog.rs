//! The log of the helper processes. They outlive the agent and cannot use its log, so they write to the system's.

use std::{ffi::CStr, io, os::unix::net::UnixDatagram, process, sync::OnceLock};

const SOCKET: &str = "/dev/log";
/// The facility `daemon`, and the severity `warning`.
const PRIORITY: u8 = 3 * 8 + 4;
const MAX_TEXT_CHARS: usize = 400;

static LOG: OnceLock<Log> = OnceLock::new();

struct Log {
    name: &'static CStr,
    socket: UnixDatagram,
}

/// Connects to the system's log, if there is one. The lines will carry `name`.
///
/// A helper calls this after it has closed the agent's descriptors, and before it enters its sandbox. The sandbox must
/// allow [`crate::sandbox::Calls::UseSockets`].
pub fn open(name: &'static CStr) {
    if let Ok(socket) = connect() {
        LOG.get_or_init(|| Log { name, socket });
    }
}

fn connect() -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.connect(SOCKET)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Writes a warning, unless the log is not open. Never waits.
pub fn warn(text: &str) {
    let Some(Log { name, socket }) = LOG.get() else { return };
    let name = name.to_string_lossy();
    let pid = process::id();
    let line = format!("<{PRIORITY}>{name}[{pid}]: {text:.MAX_TEXT_CHARS$}");
    // If the log is busy, the line is lost, because it must not delay a packet or a write.
    let _ = socket.send(line.as_bytes());
}
