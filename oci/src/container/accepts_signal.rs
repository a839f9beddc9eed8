//! Whether a container's first process would receive a signal.
//!
//! The kernel drops signals from an outer pid namespace to the init process of an inner one if that process neither
//! handles nor blocks them (pid_namespaces(7)). All other processes receive every signal.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
};

use oci_image::processor::SIGTIMEDWAIT_CALLS;

use crate::bundle::Process;

/// Whether the kernel would deliver `signal` to the process now. True if the process has ended.
pub fn accepts_signal(process: &Process, signal: i32) -> bool {
    // These two cannot be handled, and are always delivered from outside.
    if signal == libc::SIGKILL || signal == libc::SIGSTOP || !process.exists() {
        return true;
    }
    let Ok(status) = fs::read_to_string(format!("/proc/{}/status", process.pid)) else { return true };
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    // One pid for each nested namespace, the innermost last.
    let is_init = field("NSpid").is_some_and(|pids| pids.split_whitespace().next_back() == Some("1"));
    let is_in = |name: &str| {
        let set = field(name).and_then(|set| u64::from_str_radix(set.trim(), 16).ok());
        set.is_some_and(|set| contains(set, signal))
    };
    !is_init || is_in("SigCgt") || is_in("SigBlk") || waits_for_signal(process.pid, signal)
}

fn contains(set: u64, signal: i32) -> bool {
    u32::try_from(signal - 1).is_ok_and(|bit| set.checked_shr(bit).unwrap_or_default() & 1 == 1)
}

/// Whether the process waits for the signal in `sigwait`, `sigtimedwait` or similar. During that call the kernel does
/// not report the signal as blocked, but still delivers it.
fn waits_for_signal(pid: i32, signal: i32) -> bool {
    // `NUMBER ARGUMENT...`, or `running`. The first argument is the address of the signal set.
    let Ok(call) = fs::read_to_string(format!("/proc/{pid}/syscall")) else { return false };
    let mut words = call.split_whitespace();
    let number = words.next().and_then(|number| number.parse().ok());
    if !number.is_some_and(|number| SIGTIMEDWAIT_CALLS.contains(&number)) {
        return false;
    }
    let address = words.next().and_then(|word| u64::from_str_radix(word.trim_start_matches("0x"), 16).ok());
    let mut set = [0; 8];
    let read = address.and_then(|address| {
        File::open(format!("/proc/{pid}/mem")).ok()?.read_exact_at(&mut set, address).ok()
    });
    // If the set cannot be read, assume the signal is in it: a process that waits for signals usually waits for
    // SIGTERM.
    read.is_none() || contains(u64::from_ne_bytes(set), signal)
}
