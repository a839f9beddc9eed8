//! The sandboxes of the two processes. The worker inherits that of the parent, and narrows it.

use std::{io, path::Path};

use sys::sandbox::{Calls, Capability, Paths, Sandbox};

/// Keeps what a new worker needs to set up its device, its socket and its priority.
pub(crate) fn parent() -> io::Result<()> {
    // The workers carry the writes of mirrored volumes (PROTOCOL mirror-process).
    sys::sandbox::become_io_flusher();
    let capabilities = &[Capability::CAP_DAC_OVERRIDE, Capability::CAP_NET_ADMIN, Capability::CAP_SYS_NICE];
    let calls = &[
        Calls::Supervise,
        Calls::ReadFiles,
        Calls::WriteFiles,
        Calls::UseSockets,
        Calls::Connect,
        Calls::Tunnel,
    ];
    Sandbox { capabilities, calls, paths: None }.enter()
}

/// The worker reads its peers from `dir` and the device's counters from `/proc`. It needs `CAP_SYS_NICE` to return to
/// real-time priority after a burst.
pub(crate) fn worker(dir: &Path) -> io::Result<()> {
    let paths = Paths { readable: &[dir, Path::new("/proc")], writable: &[] };
    let calls = &[Calls::ReadFiles, Calls::UseSockets, Calls::Tunnel];
    Sandbox { capabilities: &[Capability::CAP_SYS_NICE], calls, paths: Some(paths) }.enter()
}
