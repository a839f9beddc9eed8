//! The sandboxes of the processes that copy volumes. They keep the capabilities for handling files of any owner.
//!
//! Both sides of a move also keep `SysAdmin`, without which the attributes `trusted.*` would be lost silently. The
//! filter refuses the calls that this capability is known for, such as `mount`, `setns`, `bpf` and `ioctl`.

use std::path::Path;

use sandbox::{
    Calls,
    Capability::{Chown, DacOverride, Fowner, Fsetid, Setfcap, SysAdmin},
    Paths, Sandbox,
};

use crate::{Error, Result};

/// Paths are not restricted, because the process learns the cgroups to freeze only while it runs.
pub(crate) fn backup() -> Result<()> {
    let capabilities = &[Chown, DacOverride, Fowner, Fsetid];
    let calls = &[
        Calls::Threads,
        Calls::ReadFiles,
        Calls::WriteFiles,
        Calls::RestoreFiles,
        Calls::UseSockets,
        Calls::Connect,
        Calls::EventLoop,
    ];
    Sandbox { capabilities, calls, paths: None }.enter().map_err(Error::local)
}

pub(crate) fn sender(source: &Path) -> Result<()> {
    // The sender changes nothing, but `WriteFiles` has `openat2` and the calls that flush files.
    let calls = &[Calls::Threads, Calls::ReadFiles, Calls::WriteFiles];
    let paths = Paths { readable: &[source], writable: &[] };
    Sandbox { capabilities: &[DacOverride, SysAdmin], calls, paths: Some(paths) }
        .enter()
        .map_err(Error::local)
}

pub(crate) fn receiver(dir: &Path) -> Result<()> {
    let capabilities = &[Chown, DacOverride, Fowner, Fsetid, Setfcap, SysAdmin];
    let calls = &[Calls::Threads, Calls::ReadFiles, Calls::WriteFiles, Calls::RestoreFiles];
    let paths = Paths { readable: &[], writable: &[dir] };
    Sandbox { capabilities, calls, paths: Some(paths) }.enter().map_err(Error::local)
}
