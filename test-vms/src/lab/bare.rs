//! Hosts on which covey can be installed.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use super::{Lab, Limits, Result};
use crate::Error;
use crate::error::output_of;

/// A host with this file in its directory gets its own `/etc`, `/usr` and `/var` at each boot.
const MARKER: &str = "own-files";

/// `$1` is the host's disk. It becomes the data directory, which cannot be on an overlay.
const SCRIPT: &str = r#"
    mkdir /run/changes
    mount -t tmpfs changes /run/changes
    mkdir /run/changes/disk
    mount --bind "$1" /run/changes/disk
    for dir in etc usr var; do
        mkdir "/run/changes/$dir" "/run/changes/$dir.work"
        mount -t overlay -o "lowerdir=/$dir,upperdir=/run/changes/$dir,workdir=/run/changes/$dir.work" changes "/$dir"
    done
    rm -rf /etc/covey
    mkdir -p /var/lib/covey
    mount --bind /run/changes/disk /var/lib/covey"#;

impl Lab {
    /// Adds a host without covey. If `debian` is set, the host is a virtual machine that boots a copy of that
    /// directory with systemd, and sees this machine's files in `/machine`. Otherwise it gets its own files
    /// (see `Lab::give_own_files`). `limits` also applies to hosts that boot later.
    ///
    /// # Errors
    /// Fails if the host exists or cannot be created.
    pub fn add_bare_host(&self, host: &str, limits: Limits, debian: Option<&Path>) -> Result<()> {
        let (lock, mut state) = self.lock_state()?;
        state.limits = limits;
        self.files.save(&state)?;
        drop(lock);
        let Some(root) = debian else {
            return self.create_host(host, false).and_then(|()| self.give_own_files(host));
        };
        let dir = self.dir(host);
        let disk = self.dir(host).join("disk");
        let created = fs::create_dir(&dir)
            .and_then(|()| fs::write(dir.join("debian"), ""))
            .and_then(|()| File::create(&disk)?.set_len(limits.disk_bytes));
        created.map_err(Error::file("create", &disk))?;
        let mut mke2fs = Command::new("mke2fs");
        mke2fs.args([
            "-q",
            "-F",
            "-t",
            "ext4",
            "-m",
            "0",
            "-E",
            "lazy_itable_init=1,lazy_journal_init=1",
            "-d",
        ]);
        output_of(mke2fs.arg(root).arg(&disk))?;
        self.create_host(host, true)
    }

    /// Gives a host without an agent its own `/etc`, `/usr` and `/var`: it sees the files of this machine,
    /// and its changes end when it is powered off. It has no systemd.
    ///
    /// # Errors
    /// Fails if the host is powered off, or a mount fails.
    pub fn give_own_files(&self, host: &str) -> Result<()> {
        output_of(self.exec(host, "/bin/sh")?.args(["-ec", SCRIPT, "sh"]).arg(self.dir(host).join("data")))?;
        let marker = self.dir(host).join(MARKER);
        fs::write(&marker, "").map_err(Error::file("create", &marker))
    }

    /// Whether the host was [given its own files](Lab::give_own_files). The lab then leaves it to `covey init` or `covey join` to
    /// start an agent there.
    pub fn has_own_files(&self, host: &str) -> bool {
        self.dir(host).join(MARKER).exists()
    }
}
