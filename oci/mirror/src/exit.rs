//! Ends the process from any thread. The kernel then fails all requests to the served file.

use std::{io, panic, thread};

use parking_lot::Mutex;
use sys::syslog;

use crate::{files::EndFile, orders::End};

/// A longer message might not fit into the file.
const MAX_PANIC_CHARS: usize = 200;

static END_FILE: Mutex<Option<EndFile>> = Mutex::new(None);

/// Also makes a panic end the process, which would hang without one of its threads.
pub(crate) fn prepare(file: EndFile) {
    *END_FILE.lock() = Some(file);
    panic::set_hook(Box::new(|panic| now(&End::Failed(format!("{:.MAX_PANIC_CHARS$}", panic.to_string())))));
}

/// Tells the agent why the process ends. Only the first reason counts.
pub(crate) fn record(end: &End) {
    if let Some(file) = END_FILE.lock().take() {
        if *end != End::Stopped {
            syslog::warn(&end.to_string());
        }
        // If the disk has failed, the next start reports that.
        let _ = file.write(end);
    }
}

pub(crate) fn now(end: &End) -> ! {
    record(end);
    // SAFETY: no preconditions.
    unsafe { libc::_exit(i32::from(*end != End::Stopped)) }
}

/// Starts a thread without which the process cannot continue.
pub(crate) fn spawn_essential(work: impl FnOnce() -> End + Send + 'static) -> io::Result<()> {
    thread::Builder::new().spawn(|| now(&work())).map(drop)
}
