//! Keeps the C library from loading the machine's Name Service Switch (NSS) modules.
//!
//! covey is linked statically, but glibc still loads the shared libraries that `/etc/nsswitch.conf` names. Modules
//! such as `myhostname` and `systemd` can crash a static program, even if they were built for the same glibc.

/// Restricts lookups of hosts, users and groups to the sources that are built into glibc: the files in `/etc`, and
/// DNS. Call it at the start of `main`, before any thread exists.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub fn use_built_in_sources() {
    use std::ffi::{c_char, c_int};

    unsafe extern "C" {
        // Declared in glibc's `nss.h`.
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    }

    for (database, sources) in [(c"hosts", c"files dns"), (c"passwd", c"files"), (c"group", c"files")] {
        // With valid arguments, the call fails only if the process is out of memory.
        // SAFETY: both strings are static and end with a null byte.
        unsafe { __nss_configure_lookup(database.as_ptr(), sources.as_ptr()) };
    }
}

/// Does nothing, because this system does not use glibc.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub fn use_built_in_sources() {}
