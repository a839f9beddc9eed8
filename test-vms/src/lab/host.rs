//! One host. Powered on, it has namespaces, cgroups, a mounted disk and a network connection; powered off, it has only
//! its disk.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::namespaces::{Kind, Namespaces, destroy};
use super::state::{Files, Limits};
use super::{Error, Result, emulator};
use crate::cgroups::Cgroups;
use crate::error::output_of;
use crate::wait;

/// The cgroup of commands run with `exec`, a child of the host's.
const EXEC_CGROUP: &str = "exec";
/// The cgroup of the agent, a child of the host's. It corresponds to the cgroup of a systemd unit and is the node's
/// root.
pub(super) const AGENT_CGROUP: &str = "agent";
/// The hidden `covey-lab` command that runs a command in a virtual machine.
const PASS_ON_COMMAND: &str = "pass-on";
/// The directory among a host's files that is its `/srv`.
const SRV: &str = "srv";
/// The parent of the cgroups of all labs.
pub(super) const LABS_CGROUP: &str = "covey-lab";

/// The path of a lab's cgroup in a hierarchy.
pub(super) fn lab_cgroup(lab: &str) -> String {
    format!("{LABS_CGROUP}/{lab}")
}

/// A host that is powered on.
#[derive(Clone, Debug)]
pub(super) struct RunningHost {
    pub(super) name: String,
    /// The directory of the host's files; the path is the same on this machine and on the host.
    pub(super) dir: PathBuf,
    pub(super) namespaces: Namespaces,
    pub(super) cgroups: Cgroups,
    pub(super) is_vm: bool,
}

impl RunningHost {
    /// The host of that name, which must be powered on.
    pub(super) fn find(lab: &Cgroups, files: &Files, name: &str, is_vm: bool) -> Self {
        let cgroups = lab.existing_child(name);
        let space = Namespaces::existing(Kind::Host, cgroups.clone());
        Self { name: name.to_owned(), dir: files.host(name), namespaces: space, cgroups, is_vm }
    }

    /// Powers a host on, without a network connection. For a virtual machine this only prepares the emulator's
    /// environment. Creates the disk if the host has none.
    pub(super) fn boot(
        lab: &Cgroups,
        files: &Files,
        name: &str,
        limits: Limits,
        is_vm: bool,
    ) -> Result<Self> {
        let dir = files.host(name);
        let mounts = || -> Result<Self> {
            fs::create_dir_all(dir.join("data")).map_err(Error::file("create", &dir))?;
            fs::create_dir_all(dir.join(SRV)).map_err(Error::file("create", &dir))?;
            fs::create_dir_all("/srv").map_err(Error::file("create", "/srv"))?;
            let disk = create_disk(&dir, limits.disk_bytes, is_vm)?;
            let cgroups = lab.child(name)?;
            let overhead = if is_vm { emulator::EMULATOR_OVERHEAD_BYTES } else { 0 };
            cgroups.limit(limits.cpu_milli, limits.memory_bytes + overhead)?;
            let space = Namespaces::create(Kind::Host, cgroups.clone(), name)?;
            let machine = Self { name: name.to_owned(), dir: dir.clone(), namespaces: space, cgroups, is_vm };
            if is_vm {
                return Ok(machine);
            }
            // The host has its own empty `/run`, its own `/srv` and the lab's `/etc/hosts`; its disk is not visible outside.
            // As at any boot, e2fsck repairs a disk that had errors or was not unmounted. It then exits with 1.
            let script = r#"
                mount -t tmpfs -o mode=755,size=64m run /run
                mount --bind "$1" /etc/hosts
                e2fsck -y "$2" || [ $? = 1 ]
                mount -o loop "$2" "$3"
                if [ -n "$5" ]; then mkdir -p "$4/$5"; mount --rbind "/srv/$5" "$4/$5"; fi
                mount --rbind "$4" /srv"#;
            let mut shell = machine.namespaces.command("/bin/sh", None)?;
            shell.args(["-ec", script, "sh"]).arg(files.hosts_file()).arg(&disk).arg(dir.join("data"));
            shell.arg(dir.join(SRV)).arg(checkout_in_srv().unwrap_or_default());
            output_of(&mut shell)?;
            Ok(machine)
        };
        mounts().map_err(Error::context(format!("power host `{name}` on")))
    }

    /// Kills all processes simultaneously, which ends the namespaces, and removes the cgroups. Returns when the disk is
    /// released.
    pub(super) fn power_off(&self) -> Result<()> {
        destroy(&self.cgroups).map_err(Error::context(format!("power host `{}` off", self.name)))?;
        wait_disk_released(&self.dir)
    }

    pub(super) fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Whether the host's disk contains the data of a node.
    pub(super) fn has_cell(&self) -> bool {
        if self.is_vm {
            let Ok(mut test) = self.command("test") else { return false };
            test.arg("-e").arg(self.data().join("identity.json")).stdin(Stdio::null());
            return test.status().is_ok_and(|status| status.success());
        }
        // The disk is only visible through a process in the host's mount namespace.
        let holder = self.namespaces.holder().unwrap_or_default();
        Path::new(&format!("/proc/{holder}/root{}/identity.json", self.data().display())).exists()
    }

    /// The agent's log file on this machine.
    pub(super) fn agent_log(&self) -> PathBuf {
        self.dir.join("agent.log")
    }

    /// Changes which binary the `covey` command runs on this host.
    pub(super) fn install_covey(&self, covey: &Path) -> Result<()> {
        let bin = self.dir.join("bin");
        let new = self.dir.join("bin/covey.new");
        let link = || {
            fs::create_dir_all(&bin)?;
            // This link exists only after an interrupted install. If it cannot be removed, `symlink` below
            // fails.
            let _ = fs::remove_file(&new);
            std::os::unix::fs::symlink(covey, &new)?;
            fs::rename(&new, bin.join("covey"))
        };
        link().map_err(Error::file("link covey in", &bin))
    }

    /// The `covey` binary of this host.
    pub(super) fn covey(&self) -> PathBuf {
        self.dir.join("bin/covey")
    }

    /// Gives the host the lab's `hello`, if that has been built. Otherwise `hello:1` has the product's program.
    pub(super) fn install_hello(&self) -> Result<()> {
        let Ok(program) = crate::binary::hello() else { return Ok(()) };
        let link = self.hello();
        // There is usually no link yet.
        let _ = fs::remove_file(&link);
        std::os::unix::fs::symlink(program, &link).map_err(Error::file("create", &link))
    }

    /// The program of this host's image `hello:1`.
    pub(super) fn hello(&self) -> PathBuf {
        self.dir.join("bin/covey-hello")
    }

    /// A command on this host, in the cgroup for commands.
    pub(super) fn command(&self, program: &str) -> Result<Command> {
        self.command_in(program, Some(EXEC_CGROUP))
    }

    /// Builds a command that runs in the given child of the host's cgroup. With `None`, it stays in the
    /// caller's cgroup, and its CPU and memory are not charged to the host.
    pub(super) fn command_in(&self, program: &str, cgroup: Option<&str>) -> Result<Command> {
        // For a virtual machine, covey-lab runs on this machine and forwards the command. It ends with the host, as it
        // is in its cgroup.
        let runs = if self.is_vm { self.dir.join("lab").into_os_string() } else { program.into() };
        let mut command = self
            .namespaces
            .command(runs, cgroup)
            .map_err(Error::context(format!("enter host `{}`", self.name)))?;
        if self.is_vm {
            command.args([PASS_ON_COMMAND, "--", program]);
        }
        let mut path = OsString::from(self.dir.join("bin"));
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_else(|| "/usr/sbin:/usr/bin:/sbin:/bin".into()));
        // The host must use neither the agent nor the saved contexts of this machine.
        command
            .env("PATH", path)
            .env("XDG_CONFIG_HOME", self.dir.join("config"))
            .env_remove("COVEY_SOCKET")
            .current_dir("/");
        Ok(command)
    }
}

/// The entry of this machine's `/srv` that contains the running program, if any. Hosts must still see it, because `covey` is there too.
fn checkout_in_srv() -> Option<OsString> {
    let program = std::env::current_exe().ok()?;
    let entry = program.strip_prefix("/srv").ok()?.parent()?.iter().next()?;
    Some(entry.to_owned())
}

/// Creates a file system in a sparse file, unless it exists. A host that is not a virtual machine needs no journal,
/// which would only cost time: this machine does not lose power, and the disk of a crashed host is unmounted properly.
fn create_disk(dir: &Path, bytes: u64, is_vm: bool) -> Result<PathBuf> {
    let disk = dir.join("disk");
    let new = dir.join("disk.new");
    if !disk.exists() {
        let file = File::create(&new).map_err(Error::file("create", &new))?;
        file.set_len(bytes).map_err(Error::file("resize", &new))?;
        if is_vm {
            emulator::format_disk(&new)?;
        } else {
            let mut mke2fs = Command::new("mke2fs");
            mke2fs.args(["-q", "-t", "ext4", "-m", "0", "-O", "^has_journal"]);
            output_of(mke2fs.args(["-E", "lazy_itable_init=1,nodiscard"]).arg(&new))?;
        }
        fs::rename(&new, &disk).map_err(Error::file("create", &disk))?;
    }
    Ok(disk)
}

/// Waits until no loop device uses a file in `dir`. The kernel unmounts the file systems of a namespace some time after
/// its last process has ended.
pub(super) fn wait_disk_released(dir: &Path) -> Result<()> {
    let held = || -> Vec<String> {
        let devices = fs::read_dir("/sys/block").into_iter().flatten().flatten();
        let backed = devices.filter(|device| {
            let file = fs::read_to_string(device.path().join("loop/backing_file"));
            file.is_ok_and(|file| Path::new(file.trim_end()).starts_with(dir))
        });
        backed.map(|device| device.file_name().to_string_lossy().into_owned()).collect()
    };
    wait::for_kernel(format!("the release of the disk in {}", dir.display()), || {
        let held = held();
        Ok(if held.is_empty() { Ok(()) } else { Err(format!("it is in use by {}", held.join(", "))) })
    })
}
