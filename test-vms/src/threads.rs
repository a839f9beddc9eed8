//! Helpers for running work in other threads. Panics propagate to the caller.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::Result;
use crate::steady_load::enter_network;

/// Returns a joined thread's value, or resumes its panic.
pub fn joined<T>(ended: thread::Result<T>) -> T {
    ended.unwrap_or_else(|panic| resume_unwind(panic))
}

/// Runs `work` for each item in its own thread while `meanwhile` runs in this one. The flag passed to `work`
/// is set once `meanwhile` has returned.
pub fn in_background<I: Send, R: Send, T>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I, &AtomicBool) -> R + Sync,
    meanwhile: impl FnOnce() -> T,
) -> (Vec<R>, T) {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(|| work(item, &is_over))).collect();
        // The scope waits for the threads, so they must also be told to end when an assertion in `meanwhile` fails.
        let result = catch_unwind(AssertUnwindSafe(meanwhile));
        is_over.store(true, Ordering::Relaxed);
        let result = joined(result);
        (threads.into_iter().map(|thread| joined(thread.join())).collect(), result)
    })
}

/// Calls `work` for each item in a thread of its own, and collects the results when all have ended.
pub fn in_parallel<I: Send, R: Send, All: FromIterator<R>>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> R + Sync,
) -> All {
    in_background(items, |item, _| work(item), || ()).0.into_iter().collect()
}

/// Calls `act` in a thread that has entered a process's network namespace.
///
/// # Errors
/// Fails if the namespace cannot be entered, or `act` fails.
pub fn in_network<T: Send>(pid: i32, act: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    joined(thread::scope(|scope| scope.spawn(|| enter_network(pid).and_then(|()| act())).join()))
}
