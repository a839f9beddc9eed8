//! Runs the code that reads a layer in a sandboxed thread, so that no mistake in handling a path reaches the node's files.
//!
//! The thread shares the memory and the descriptors of its process. That is how limits, cancellation and pacing reach
//! it, but it also means that the sandbox does not contain a layer that manages to run its own code.

use std::{
    io, panic,
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
};

use sys::sandbox::{
    Calls,
    Capability::{self, CAP_CHOWN, CAP_DAC_OVERRIDE, CAP_FOWNER, CAP_FSETID, CAP_SETFCAP, CAP_SYS_ADMIN},
    Paths, Sandbox,
};

/// `CAP_SYS_ADMIN` is for the attributes `trusted.*`. A whiteout is the only device that needs no `CAP_MKNOD`.
const UNPACK_CAPABILITIES: &[Capability] =
    &[CAP_CHOWN, CAP_DAC_OVERRIDE, CAP_FOWNER, CAP_FSETID, CAP_SETFCAP, CAP_SYS_ADMIN];

/// What a confined thread may do. All paths must be absolute, and exist.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Access<'a> {
    /// Use files that are open already.
    OpenFiles,
    /// Read an unpacked layer.
    Compare(&'a Path),
    /// Write below `target`, and read the lower layers.
    Unpack { target: &'a Path, below: &'a [PathBuf] },
}

impl Access<'_> {
    /// Runs `work` in a new, confined thread. When it reports progress, it waits while the calling thread runs
    /// `progress`. Fails without running `work` if the thread cannot be confined.
    pub(crate) fn run<T: Send>(
        self,
        progress: &mut dyn FnMut(u64),
        work: impl FnOnce(&mut dyn FnMut(u64)) -> T + Send,
    ) -> io::Result<T> {
        thread::scope(|scope| -> io::Result<T> {
            let (report, reports) = mpsc::channel::<u64>();
            let (resume, resumed) = mpsc::channel::<()>();
            let confined = move || -> io::Result<T> {
                self.enter()?;
                Ok(work(&mut |bytes: u64| {
                    // These fail only if the calling thread has panicked.
                    let _ = report.send(bytes);
                    let _ = resumed.recv();
                }))
            };
            let worker = thread::Builder::new().name("layer".to_owned()).spawn_scoped(scope, confined)?;
            for bytes in reports {
                progress(bytes);
                let _ = resume.send(());
            }
            worker.join().unwrap_or_else(|cause| panic::resume_unwind(cause))
        })
    }

    fn enter(self) -> io::Result<()> {
        match self {
            Access::OpenFiles => Sandbox::default().enter_in_thread(),
            Access::Compare(dir) => {
                let paths = Paths { readable: &[dir], writable: &[] };
                // `WriteFiles` has `openat2`, and `O_NOATIME` needs `CAP_FOWNER`.
                let calls = &[Calls::ReadFiles, Calls::WriteFiles];
                let capabilities = &[CAP_DAC_OVERRIDE, CAP_FOWNER];
                paths.hide_all_others()?;
                Sandbox { capabilities, calls, paths: Some(paths) }.enter_in_thread()
            }
            Access::Unpack { target, below } => {
                let below: Vec<&Path> = below.iter().map(PathBuf::as_path).collect();
                let paths = Paths { readable: &below, writable: &[target] };
                let calls = &[Calls::ReadFiles, Calls::WriteFiles, Calls::RestoreFiles];
                paths.hide_all_others()?;
                Sandbox { capabilities: UNPACK_CAPABILITIES, calls, paths: Some(paths) }.enter_in_thread()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::{
        fs::{self, File},
        net::UdpSocket,
        os::unix::fs::symlink,
        process::Command,
    };

    use rustix::fs::{AtFlags, CWD, FileType, Mode, Uid, chownat, makedev, mknodat};
    use sys::sandbox::Status;

    use super::*;
    use crate::{
        digest::Digest,
        layers::{ExpectedLayer, Limits, find_damage, unpack, verify},
    };

    #[testing::needs(root)]
    #[test]
    fn an_unpacker_that_follows_links_reaches_nothing_outside_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("target");
        let lower = dir.path().join("lower");
        let secret = dir.path().join("secret");
        fs::create_dir(&target).unwrap();
        fs::create_dir(&lower).unwrap();
        fs::write(lower.join("file"), "lower").unwrap();
        fs::write(&secret, "key").unwrap();
        let link = target.join("link");
        symlink(&secret, &link).unwrap();

        // The sandbox has only the system call that the unpacker uses.
        let chown = |path: &Path| chownat(CWD, path, Some(Uid::from_raw(7)), None, AtFlags::empty());
        let attack = |_: &mut dyn FnMut(u64)| {
            fs::write(target.join("file"), fs::read(lower.join("file")).unwrap()).unwrap();
            chown(&target.join("file")).unwrap();
            assert!(fs::read(&link).is_err());
            assert!(fs::write(&link, "other").is_err());
            assert!(chown(&link).is_err());
            assert!(fs::write(target.join("../new"), "text").is_err());
            assert!(fs::write(lower.join("file"), "other").is_err());
            assert!(chown(&lower.join("file")).is_err());
            let disk = target.join("disk");
            assert!(mknodat(CWD, &disk, FileType::BlockDevice, Mode::RUSR, makedev(8, 0)).is_err());
            assert_eq!(UdpSocket::bind("127.0.0.1:0").unwrap_err().raw_os_error(), Some(libc::ENOSYS));
            assert_eq!(Command::new("/bin/true").status().unwrap_err().raw_os_error(), Some(libc::ENOSYS));
        };
        let access = Access::Unpack { target: &target, below: std::slice::from_ref(&lower) };
        access.run(&mut |_| {}, attack).unwrap();
        let change = |_: &mut dyn FnMut(u64)| fs::write(target.join("file"), "other");
        assert!(Access::Compare(&target).run(&mut |_| {}, change).unwrap().is_err());

        // The calling thread is as free as before.
        assert_eq!(fs::read_to_string(&secret).unwrap(), "key");
        assert_eq!(fs::read_to_string(target.join("file")).unwrap(), "lower");
        UdpSocket::bind("127.0.0.1:0").unwrap();
    }

    #[testing::needs(root)]
    #[test]
    fn a_layer_is_unpacked_compared_and_verified_by_a_confined_thread() {
        let dir = tempfile::tempdir().unwrap();
        let archive = [0_u8; 1024];
        fs::write(dir.path().join("blob"), archive).unwrap();
        let blob = || File::open(dir.path().join("blob")).unwrap();
        let digest = Digest::of(&archive);
        let source = ExpectedLayer { blob: digest, size: 1024, diff_id: digest };
        let target = dir.path().join("target");
        let limits = Limits::default();

        let mut read_bytes = 0;
        let mut progress = |bytes: u64| {
            let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
            let mut statuses = threads.filter_map(|entry| Status::of(entry.file_name().to_string_lossy()));
            assert!(statuses.any(|status| status.is_confined_to(UNPACK_CAPABILITIES)));
            read_bytes += bytes;
        };
        unpack(blob(), &source, &target, &[], &limits, &mut progress).unwrap();
        assert!(find_damage(blob(), &source, &target, &limits, &mut progress).unwrap().is_empty());
        verify(blob(), &source, &limits, &mut progress).unwrap();
        assert_eq!(read_bytes, 3 * 1024);
    }
}
