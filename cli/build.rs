//! Sets the entry point of the program to the one in the crate `waiter`, which explains why.

use std::{env::var, process::Command};

fn main() {
    let link = |argument: &str| println!("cargo::rustc-link-arg-bins={argument}");
    if var("CARGO_CFG_TARGET_ARCH").is_ok_and(|arch| arch == "x86_64") {
        link("-Wl,-e,covey_entry");
    }
    // Relocations in the short format: 2 MB less to read at each start. Only glibc 2.36 and later applies them.
    if glibc_minor_version() >= Some(36) {
        link("-Wl,-z,pack-relative-relocs");
    }
    println!("cargo::rerun-if-changed=build.rs");
}

fn glibc_minor_version() -> Option<u32> {
    let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output().ok()?.stdout;
    String::from_utf8(output).ok()?.trim().split('.').nth(1)?.parse().ok()
}
