//! The waiter's main loop.

use core::mem::MaybeUninit;

use crate::lease::Lease;
use crate::pump::Pump;
use crate::record::Record;
use crate::system;
use crate::write_times::WriteTimes;
use crate::{StartMessage, Waiter};

/// The polling interval on kernels without signalfd.
const POLL_INTERVAL_MS: u32 = 50;

/// The children of interest. A helper process of the builder may be another child; it is only reaped.
struct Children {
    builder: i32,
    builder_status: Option<i32>,
    init: Option<i32>,
    init_status: Option<i32>,
    /// Pid and status of children that ended before the start message.
    unidentified: [(i32, i32); 4],
}

impl Children {
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = system::reap() {
            if pid == self.builder {
                self.builder_status = Some(status);
            } else if self.init == Some(pid) {
                self.init_status = Some(status);
            } else if let Some(free) = self.unidentified.iter_mut().find(|(pid, _)| *pid == 0) {
                *free = (pid, status);
            }
        }
    }

    fn set_init(&mut self, init: i32) {
        self.init = Some(init);
        self.init_status = self.unidentified.iter().find(|(pid, _)| *pid == init).map(|(_, status)| *status);
    }
}

pub(crate) fn run(waiter: &Waiter<'_>) -> u8 {
    system::set_name(c"covey-shim");
    let Ok(bundle) = system::open_dir(libc::AT_FDCWD, waiter.bundle) else { return 1 };
    let Ok(mut lease) = Lease::open(&bundle) else { return 1 };
    let ends = system::child_exit_signals();
    let [stdout, stderr] = waiter.output;
    let mut stdout = Pump::new(b"stdout", stdout, bundle.0);
    let mut stderr = Pump::new(b"stderr", stderr, bundle.0);
    let mut times = WriteTimes::new();
    let mut children = Children {
        builder: waiter.builder,
        builder_status: None,
        init: None,
        init_status: None,
        unidentified: [(0, 0); 4],
    };

    let status = loop {
        // Reap before polling, because a child may have exited before the signalfd was created.
        children.reap();
        if children.init.is_none()
            && let Some(word) = read_start_message(waiter.start_pipe)
        {
            stdout.set_cap(word.log_cap);
            stderr.set_cap(word.log_cap);
            children.set_init(word.init as i32);
        }
        if let Some(lease) = &mut lease {
            // Never signal a reaped process, whose pid may have been reused.
            lease.enforce(&bundle, children.init.filter(|_| children.init_status.is_none()));
        }
        // The cap arrives with the start message, which precedes the stream's first byte.
        if children.init.is_some() {
            stdout.step();
            stderr.step();
            times.record(&bundle, stdout.cap(), stdout.stored_end(), stderr.stored_end());
        }
        match children.builder_status {
            Some(0) => match children.init_status {
                Some(status) => break status,
                None if children.init.is_none() => return 1,
                None => {}
            },
            // The builder has reported an error and cleaned up; or it was killed, and the container will never start.
            Some(_) => return abort(&children),
            None => {}
        }
        let [word, stdout, stderr] = match children.init {
            None => [waiter.start_pipe, -1, -1],
            Some(_) => [-1, stdout.pipe(), stderr.pipe()],
        };
        let mut fds = [
            system::readable(word),
            system::readable(stdout),
            system::readable(stderr),
            system::readable(ends.as_ref().map_or(-1, |fd| fd.0)),
            system::readable(lease.as_ref().map_or(-1, Lease::timer)),
        ];
        if system::poll(&mut fds, ends.is_none().then_some(POLL_INTERVAL_MS)).is_err_and(|e| e != libc::EINTR)
        {
            system::sleep_ms(POLL_INTERVAL_MS);
        }
        if let Some(ends) = &ends {
            system::drain(ends);
        }
    };
    // All writers are dead, so the pipes hold the rest of the output.
    while stdout.step() {}
    while stderr.step() {}
    times.record(&bundle, stdout.cap(), stdout.stored_end(), stderr.stored_end());
    let lost = stdout.lost() + stderr.lost();
    let record = Record { status, finished_at_ms: system::now_ms(), log_bytes_lost: lost };
    for _ in 0..100 {
        if record.write(&bundle).is_ok() {
            return 0;
        }
        // The record's space is reserved, so failures are rare. Retry for a second in case the disk error is
        // transient.
        system::sleep_ms(10);
    }
    1
}

/// Kill the container's first process after a failed start. If anything survives, the agent kills it later, and init
/// reaps it.
fn abort(children: &Children) -> u8 {
    if let (Some(init), None) = (children.init, children.init_status) {
        system::kill(init, libc::SIGKILL);
    }
    while let Ok(Some(_)) = system::reap() {}
    1
}

fn read_start_message(pipe: i32) -> Option<StartMessage> {
    let mut buffer = [MaybeUninit::uninit(); 16];
    let bytes = system::read(pipe, &mut buffer).ok()?;
    let mut whole = [0; 16];
    if bytes.len() != whole.len() {
        return None;
    }
    for (to, from) in whole.iter_mut().zip(bytes) {
        *to = *from;
    }
    Some(StartMessage::from_bytes(whole))
}
