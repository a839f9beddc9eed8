//! Wakes a thread when tasks wait for memory, without polling: a PSI trigger (`Documentation/accounting/psi.rst` in
//! the kernel).

use std::fs::File;
use std::io::Write as _;
use std::os::fd::AsFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::{Tree, UNIFIED};

/// Fires after 50 ms of waiting within one second. Without `CAP_SYS_RESOURCE` the kernel accepts only windows of two
/// seconds and checks them as rarely, which is too late to be useful.
const TRIGGER_SPEC: &str = "some 50000 1000000\0";

/// Fires when tasks of the node wait for memory.
#[derive(Debug)]
pub struct PressureTrigger(File);

/// Why a wait ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TriggerEvent {
    /// The timeout expired.
    Timeout,
    /// Tasks are waiting for memory.
    Pressure,
    /// The trigger does not work any more: its cgroup is gone.
    Closed,
}

impl Tree {
    /// A trigger on the node's cgroups, or else on the whole machine. `None` if the kernel refuses both.
    pub fn pressure_trigger(&self) -> Option<PressureTrigger> {
        let own = self.hierarchy_tree(UNIFIED).map(|tree| tree.join("memory.pressure"));
        own.and_then(|path| open_trigger(&path)).or_else(|| open_trigger(Path::new("/proc/pressure/memory")))
    }
}

fn open_trigger(path: &Path) -> Option<PressureTrigger> {
    let mut file = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(path).ok()?;
    file.write_all(TRIGGER_SPEC.as_bytes()).ok()?;
    Some(PressureTrigger(file))
}

impl PressureTrigger {
    /// Wait until the trigger fires, for at most `most`.
    pub fn wait(&self, most: Duration) -> TriggerEvent {
        let mut fds = [PollFd::new(self.0.as_fd(), PollFlags::POLLPRI)];
        match poll(&mut fds, PollTimeout::try_from(most).unwrap_or(PollTimeout::MAX)) {
            Ok(0) | Err(Errno::EINTR) => TriggerEvent::Timeout,
            Ok(_) if fds[0].revents() == Some(PollFlags::POLLPRI) => TriggerEvent::Pressure,
            Ok(_) | Err(_) => TriggerEvent::Closed,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::{AsRawFd as _, OwnedFd};

    use super::*;

    #[test]
    fn the_trigger_fires_or_reports_its_end() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let other = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let alarm = PressureTrigger(File::from(OwnedFd::from(listener.accept().unwrap().0)));
        assert_eq!(alarm.wait(Duration::ZERO), TriggerEvent::Timeout);
        // Out-of-band data is reported by the same event.
        // SAFETY: one byte that is there.
        let sent = unsafe { libc::send(other.as_raw_fd(), b"!".as_ptr().cast(), 1, libc::MSG_OOB) };
        assert_eq!((sent, alarm.wait(Duration::from_secs(60))), (1, TriggerEvent::Pressure));

        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        assert_eq!(
            PressureTrigger(File::from(OwnedFd::from(writer))).wait(Duration::from_secs(60)),
            TriggerEvent::Closed
        );
    }

    #[test]
    fn files_without_psi_give_no_trigger() {
        assert!(open_trigger(Path::new("/nowhere")).is_none());
        assert!(open_trigger(Path::new("/proc/version")).is_none());
    }
}
