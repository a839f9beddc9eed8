//! Returns memory to the kernel that the agent holds but does not use.
//!
//! The C library's allocator has a heap for each thread, and returns little memory by itself. After a hundred
//! simultaneous starts, an agent would permanently hold twice the memory that it needs.
//!
//! The allocator also caches freed blocks for each thread. These caches fill slowly, and `malloc_trim` does not empty
//! them. Only an environment variable can limit them, so `packaging/covey.service` sets it.

use std::{fs, future::pending, time::Duration};

use tokio::{task::spawn_blocking, time::sleep};

/// The maximum number of allocator heaps (arenas). Threads occasionally contend for one, but no thread
/// allocates constantly.
const HEAPS: i32 = 2;
/// Allocations of this size get their own mapping. QUIC's receive buffers then occupy only the pages that are used.
const MIN_MAPPED_BYTES: i32 = 2 << 20;
/// The free space that may remain at the end of a heap. The default grows with the largest allocation, and
/// `malloc_trim` shortens only the first heap.
const MAX_SPARE_BYTES: i32 = 256 << 10;
/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The growth in bytes after which free memory is returned to the kernel, which takes a few milliseconds.
const MIN_GROWTH_BYTES: u64 = 4 << 20;
/// A small heap is trimmed sooner, once it has grown by its size divided by this number. Otherwise, freed
/// memory would look like a leak for an hour.
const HEAP_GROWTH_DIVISOR: u64 = 32;

/// Configures the allocator for an agent. Call it before the first thread starts, since existing heaps remain.
pub fn configure_allocator() {
    // SAFETY: these calls change only parameters of the allocator.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, HEAPS);
        libc::mallopt(libc::M_MMAP_THRESHOLD, MIN_MAPPED_BYTES);
        libc::mallopt(libc::M_TRIM_THRESHOLD, MAX_SPARE_BYTES);
    }
}

/// Returns free memory to the kernel whenever the agent has grown. Runs for the lifetime of the agent.
pub(crate) async fn trim_periodically() {
    let Some(mut least) = private_bytes() else { return pending().await };
    let mut had_grown = true;
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(now) = private_bytes() else { continue };
        let has_grown = now > least.saturating_add(MIN_GROWTH_BYTES.min(least / HEAP_GROWTH_DIVISOR));
        // Trim twice, because the work that caused the growth may still hold its memory the first time.
        if has_grown || had_grown {
            // SAFETY: returns free pages to the kernel. It needs only the allocator's own locks.
            let trimmed = spawn_blocking(|| unsafe { libc::malloc_trim(0) });
            if trimmed.await.is_err() {
                return;
            }
            least = private_bytes().unwrap_or(now);
        } else {
            least = least.min(now);
        }
        had_grown = has_grown;
    }
}

/// The agent's private memory: resident pages that no file backs (proc_pid_statm(5)). Clean pages of the binary do not
/// count, because they are shared and the kernel can drop them at any time.
fn private_bytes() -> Option<u64> {
    let text = fs::read_to_string("/proc/self/statm").ok()?;
    let mut pages = text.split(' ').skip(1).map(|number| number.parse::<u64>().ok());
    let resident = pages.next()??;
    let file_backed = pages.next()??;
    // SAFETY: sysconf has no preconditions.
    let page_size = u64::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).ok()?;
    Some(resident.saturating_sub(file_backed) * page_size)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn own() -> u64 {
        private_bytes().unwrap()
    }

    #[test]
    fn memory_that_is_used_counts() {
        let before = own();
        // Prevents the optimiser from removing the allocation.
        let much = std::hint::black_box(vec![1_u8; 64 << 20]);
        let with = own();
        assert!(with >= before + (60 << 20), "{before} {with}");
        drop(much);
        assert!(own() + (60 << 20) < with + (4 << 20));
    }
}
