//! Returns memory to the kernel that the agent holds but does not use.
//!
//! - The C library's allocator has a heap for each thread, and returns little memory. After a hundred
//!   simultaneous starts, an agent would permanently hold twice the memory that it needs.
//! - The kernel maps a program in large pieces, and pages stay mapped after their first use. In time that is
//!   the whole file, though most of it is needed only at the start or for errors.

use std::{
    ffi::{c_int, c_void},
    fs,
    future::pending,
    time::Duration,
};

use tokio::{task::spawn_blocking, time::sleep};

/// Number of the allocator's heaps. Threads sometimes wait for a heap, but none of them allocates all the
/// time.
const HEAPS: i32 = 2;
/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Growth in bytes after which all free memory is returned. That takes milliseconds.
const MIN_GROWTH_BYTES: u64 = 4 << 20;
/// A small heap is trimmed sooner, after growing by this part of it. Otherwise freed memory would look like a leak for an hour.
const HEAP_GROWTH_DIVISOR: u64 = 32;

/// Limits the number of heaps. It must be called early, since existing heaps remain.
pub(crate) fn prepare() {
    // SAFETY: changes only a parameter of the allocator.
    unsafe { libc::mallopt(libc::M_ARENA_MAX, HEAPS) };
}

/// Returns free memory whenever the agent has grown. Never ends.
pub(crate) async fn keep() {
    let Some(mut least) = Resident::now() else { return pending().await };
    // The first check unmaps all parts of the program that only the start has used.
    least.of_files = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(now) = Resident::now() else { continue };
        if now.of_files > least.of_files.saturating_add(MIN_GROWTH_BYTES) {
            if spawn_blocking(forget_program).await.is_err() {
                return;
            }
            // Pages in constant use are mapped again before the next check, which then measures their size.
            least.of_files = u64::MAX;
        } else {
            least.of_files = least.of_files.min(now.of_files);
        }
        if now.own > least.own.saturating_add(MIN_GROWTH_BYTES.min(least.own / HEAP_GROWTH_DIVISOR)) {
            // SAFETY: returns free pages to the kernel. It needs only the allocator's own locks.
            let trimmed = spawn_blocking(|| unsafe { libc::malloc_trim(0) });
            if trimmed.await.is_err() {
                return;
            }
            least.own = Resident::now().map_or(now.own, |then| then.own);
        } else {
            least.own = least.own.min(now.own);
        }
    }
}

/// Resident memory, in bytes (proc_pid_statm(5)).
#[derive(Clone, Copy, Debug)]
struct Resident {
    /// Memory without a file behind it.
    own: u64,
    of_files: u64,
}

impl Resident {
    fn now() -> Option<Self> {
        let text = fs::read_to_string("/proc/self/statm").ok()?;
        let mut pages = text.split(' ').skip(1).map(|number| number.parse::<u64>().ok());
        let (all, of_files) = (pages.next()??, pages.next()??);
        let page = page_size()? as u64;
        Some(Self { own: all.saturating_sub(of_files) * page, of_files: of_files * page })
    }
}

fn page_size() -> Option<usize> {
    // SAFETY: sysconf has no preconditions.
    usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).ok()
}

/// Unmaps the program's code and constants. Pages that are used again are mapped from the page cache, which
/// takes a microsecond for each 64 KiB.
fn forget_program() {
    // SAFETY: the callback has the required signature, and keeps no pointer.
    unsafe { libc::dl_iterate_phdr(Some(forget_parts), std::ptr::null_mut()) };
}

/// Unmaps the segments of one loaded object that were never writable. The others contain relocations, which
/// exist only in this process and would be lost.
unsafe extern "C" fn forget_parts(object: *mut libc::dl_phdr_info, _: usize, _: *mut c_void) -> c_int {
    let Some(page) = page_size() else { return 1 };
    // SAFETY: the caller passes a valid description, whose headers live as long as the object is loaded.
    let (base, headers) = unsafe {
        let object = &*object;
        (
            object.dlpi_addr as usize,
            std::slice::from_raw_parts(object.dlpi_phdr, usize::from(object.dlpi_phnum)),
        )
    };
    for header in headers {
        if header.p_type != libc::PT_LOAD || header.p_flags & libc::PF_W != 0 {
            continue;
        }
        let from = (base + header.p_vaddr as usize).next_multiple_of(page);
        let to = (base + header.p_vaddr as usize + header.p_filesz as usize) / page * page;
        if from < to {
            // SAFETY: these pages are mapped from a file and equal to it, so that dropping them changes no
            // data that can be read.
            unsafe { libc::madvise(from as *mut c_void, to - from, libc::MADV_DONTNEED) };
        }
    }
    0
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn own() -> u64 {
        Resident::now().unwrap().own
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

    #[test]
    fn the_program_is_unmapped_and_goes_on() {
        let before = Resident::now().unwrap();
        forget_program();
        let after = Resident::now().unwrap();
        assert!(after.of_files < before.of_files, "{before:?} {after:?}");
        assert!(after.own.abs_diff(before.own) < MIN_GROWTH_BYTES, "{before:?} {after:?}");
    }
}
