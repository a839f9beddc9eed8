//! Hosts on which covey can be installed.

use super::{Lab, Result};
use crate::error::output_of;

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
    /// Gives a host without an agent its own `/etc`, `/usr` and `/var`: it sees the files of this machine, and its changes end
    /// when it is powered off. It has no systemd.
    ///
    /// # Errors
    /// When the host is powered off, or a mount fails.
    pub fn give_own_files(&self, host: &str) -> Result<()> {
        output_of(self.exec(host, "/bin/sh")?.args(["-ec", SCRIPT, "sh"]).arg(self.dir(host).join("data")))?;
        Ok(())
    }
}
