//! The programs and files that virtual machines need, downloaded once: an emulator and a stock kernel.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::debian::{PackageSet, first_dependency, with_dependencies};
use crate::{Error, Result};

/// Increase the number when the contents change, so that an older cache is not used.
const CACHE_NAME: &str = "vm-kit-2";
const EMULATOR_PACKAGE: &str = "qemu-system-x86";
const QEMU: &str = "qemu-system-x86_64";
/// Shares this machine's files with a virtual machine.
pub(crate) const VIRTIOFSD: &str = "usr/lib/qemu/virtiofsd";
/// Named explicitly, because the system may have them installed: the emulator searches for its firmware in one place
/// only.
const FIRMWARE_PACKAGES: [&str; 2] = ["qemu-system-data", "seabios"];
const KERNEL_PACKAGE: &str = "linux-image-cloud-amd64";

/// The unpacked emulator and kernel.
#[derive(Debug)]
pub(crate) struct VmAssets {
    pub(crate) unpacked: PackageSet,
    /// The kernel image.
    pub(crate) kernel: PathBuf,
    /// The directory of the kernel's modules.
    pub(crate) modules: PathBuf,
    /// This machine's static busybox.
    pub(crate) busybox: PathBuf,
}

impl VmAssets {
    /// Whether the files are in the cache.
    pub(crate) fn is_cached() -> bool {
        PackageSet::is_cached(CACHE_NAME)
    }

    /// Takes the files from the cache, or downloads them.
    pub(crate) fn get() -> Result<Self> {
        let unpacked =
            PackageSet::get(CACHE_NAME, &[(QEMU, "--version"), (VIRTIOFSD, "--version")], &|| {
                let mut wanted = with_dependencies(EMULATOR_PACKAGE)?;
                wanted.extend(FIRMWARE_PACKAGES.map(str::to_owned));
                wanted.push(first_dependency(KERNEL_PACKAGE)?);
                Ok(wanted)
            })?;
        let kernel = only_entry(&unpacked.root.join("boot"), "vmlinuz-")?;
        let modules = only_entry(&unpacked.root.join("lib/modules"), "")?;
        let busybox = ["/bin/busybox", "/usr/bin/busybox"]
            .into_iter()
            .map(PathBuf::from)
            .find(|path| path.exists())
            .ok_or_else(|| Error::Missing("busybox is missing: apt-get install busybox-static".to_owned()))?;
        Ok(Self { unpacked, kernel, modules, busybox })
    }

    /// Builds the emulator's command with its own libraries, firmware and kernel. The caller adds the
    /// arguments that describe the machine.
    pub(crate) fn qemu(&self, initramfs: &Path) -> Command {
        let mut qemu = self.unpacked.command(QEMU);
        for firmware in ["usr/share/qemu", "usr/share/seabios"] {
            qemu.arg("-L").arg(self.unpacked.root.join(firmware));
        }
        qemu.args(["-nodefaults", "-no-user-config", "-display", "none", "-vga", "none", "-no-reboot"]);
        qemu.args(["-cpu", "max", "-kernel"]).arg(&self.kernel).arg("-initrd").arg(initramfs);
        qemu
    }
}

/// The entry of `directory` whose name starts with `prefix`.
fn only_entry(directory: &Path, prefix: &str) -> Result<PathBuf> {
    fs::read_dir(directory)
        .map_err(Error::file("list", directory))?
        .filter_map(|entry| Some(entry.ok()?.path()))
        .find(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix)))
        .ok_or_else(|| {
            Error::Missing(format!(
                "no file starts with {prefix:?} in {}; delete that cache directory",
                directory.display()
            ))
        })
}

/// The emulator's arguments for a disk in this file.
pub(crate) fn drive(image: &Path) -> [String; 2] {
    ["-drive".to_owned(), format!("file={},format=raw,if=virtio,cache=unsafe", image.display())]
}
