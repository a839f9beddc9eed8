//! Identifies shims by their pid, and finds their bundles. For containers of other agents on this host.
//!
//! A shim keeps the lock file of its bundle open as long as it lives, and `/proc/PID/fd` shows the file's present
//! path and whether it was deleted. Other agents may have other mounts, so these paths are resolved below the shim's
//! own root directory.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The role of a process in the shims' cgroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShimProcess {
    /// The fork server; it lives as long as its agent.
    ForkServer,
    /// A waiter, with the bundle of its container.
    Waiter(BundleLocation),
    /// The process has just exited, or its bundle is not accessible.
    Unknown,
}

/// The location of a bundle, as its shim sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BundleLocation {
    /// The shim's root directory (`/proc/PID/root`).
    pub root: PathBuf,
    /// The path of the bundle directory below that root.
    pub bundle: PathBuf,
    /// Whether the bundle was deleted.
    pub deleted: bool,
}

/// The role of process `pid`, which must be in a cgroup of shims.
pub fn identify_shim(pid: i32) -> ShimProcess {
    let arguments = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    match arguments.split(|byte| *byte == 0).nth(2) {
        Some(b"--serve") => ShimProcess::ForkServer,
        Some(flag) if flag == waiter::WAIT_FLAG.to_bytes() => {
            locate_bundle(pid).map_or(ShimProcess::Unknown, ShimProcess::Waiter)
        }
        // A fork of the server that has not executed the waiter yet.
        _ => ShimProcess::Unknown,
    }
}

fn locate_bundle(pid: i32) -> Option<BundleLocation> {
    let root = PathBuf::from(format!("/proc/{pid}/root"));
    fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten().find_map(|fd| {
        let shown = fs::read_link(fd.path()).ok()?;
        let shown = shown.to_str()?;
        let lock = Path::new(shown.strip_suffix(" (deleted)").unwrap_or(shown));
        let bundle = lock.parent().filter(|_| lock.is_absolute() && lock.ends_with("lock"))?;
        let open = fs::metadata(fd.path()).ok()?;
        let deleted = open.nlink() == 0;
        // If the path resolves to a different file, the bundle was unmounted or mounted over, and its
        // location is unknown.
        let is_open = |file: fs::Metadata| (file.dev(), file.ino()) == (open.dev(), open.ino());
        let is_known = deleted || fs::metadata(under_root(&root, lock)).is_ok_and(is_open);
        is_known.then(|| BundleLocation { root: root.clone(), bundle: bundle.into(), deleted })
    })
}

/// The absolute path `path` below another root directory.
pub fn under_root(root: &Path, path: &Path) -> PathBuf {
    root.join(path.strip_prefix("/").unwrap_or(path))
}
