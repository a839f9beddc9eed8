//! The container runtime crun, with a bundle similar to that of a covey task.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use serde_json::json;
use test_vms::{Error, Result, binary};

use super::{output, run_silent, unavailable};

/// The cgroup v2 tree of a host in hybrid mode.
const UNIFIED: &str = "/sys/fs/cgroup/unified";

/// crun and its bundle.
pub(crate) struct Crun {
    /// Name and version.
    pub(crate) name: String,
    bundle: PathBuf,
}

impl Crun {
    /// Creates a bundle in `scratch`.
    pub(crate) fn new(scratch: &Path) -> Result<Self> {
        let stdout = output(Command::new("crun").arg("--version")).map_err(unavailable("crun"))?;
        let version = stdout.split_whitespace().nth(2).unwrap_or("?");
        let bundle = scratch.join("crun-bundle");
        let rootfs = bundle.join("rootfs");
        fs::create_dir_all(&rootfs).map_err(Error::file("create", &rootfs))?;
        fs::copy(binary::hello()?, rootfs.join("hello")).map_err(Error::file("copy hello to", &rootfs))?;
        let crun = Self { name: format!("crun {version}"), bundle };
        // A test run, so that a crun that does not work fails before the measurement.
        run_silent(&mut crun.run("probe")?).map_err(unavailable("crun"))?;
        crun.delete("probe")?;
        Ok(crun)
    }

    /// A command that starts one container.
    pub(crate) fn run(&self, name: &str) -> Result<Command> {
        let path = self.bundle.join("config.json");
        fs::write(&path, spec(&self.id(name)).to_string()).map_err(Error::file("write", &path))?;
        let mut command = self.command();
        command.args(["run", "-d", "--bundle"]).arg(&self.bundle).arg(self.id(name));
        Ok(command)
    }

    pub(crate) fn delete(&self, name: &str) -> Result<()> {
        output(self.command().args(["delete", "-f", &self.id(name)])).map(drop)
    }

    fn id(&self, name: &str) -> String {
        format!("covey-bench-{}-{name}", std::process::id())
    }

    fn command(&self) -> Command {
        let mut command = Command::new("crun");
        if Path::new(UNIFIED).exists() {
            // Debian's crun does not support hybrid mode, so it runs in a mount namespace without the v2 tree.
            // SAFETY: only system calls with constant arguments; nothing is allocated, and the parent's memory is not
            // changed.
            unsafe {
                command.pre_exec(|| Ok(unmount_unified()?));
            }
        }
        command
    }
}

fn unmount_unified() -> std::result::Result<(), Errno> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
    umount2(UNIFIED, MntFlags::MNT_DETACH)
}

/// The OCI configuration: host network, other namespaces new, and the same limits as the covey task.
fn spec(id: &str) -> serde_json::Value {
    let mount = |to: &str, kind: &str, options: &[&str]| json!({ "destination": to, "type": kind, "source": kind, "options": options });
    json!({
        "ociVersion": "1.0.2",
        "root": { "path": "rootfs" },
        "process": {
            "args": ["/hello", "--listen", "127.0.0.1:0"],
            "cwd": "/",
            "env": ["PATH=/bin"],
            "user": { "uid": 0, "gid": 0 },
            "noNewPrivileges": true,
            "capabilities": { "bounding": [], "effective": [], "permitted": [] },
        },
        "mounts": [
            mount("/proc", "proc", &[]),
            mount("/dev", "tmpfs", &["nosuid", "mode=755", "size=65536k"]),
            mount("/dev/pts", "devpts", &["nosuid", "noexec", "newinstance", "ptmxmode=0666"]),
            mount("/dev/shm", "tmpfs", &["nosuid", "noexec", "nodev", "mode=1777", "size=65536k"]),
            mount("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]),
        ],
        "linux": {
            "cgroupsPath": format!("/{id}"),
            "namespaces": [{ "type": "pid" }, { "type": "mount" }, { "type": "ipc" }, { "type": "uts" }],
            "resources": {
                "memory": { "limit": 128 << 20 },
                "cpu": { "quota": 10_000, "period": 100_000 },
                "pids": { "limit": 1024 },
                "devices": [{ "allow": false, "access": "rwm" }],
            },
            "maskedPaths": ["/proc/kcore", "/proc/keys", "/proc/timer_list"],
            "readonlyPaths": ["/proc/sys", "/proc/sysrq-trigger"],
        },
    })
}
