//! Sets the entry point of the program to the one in the crate `waiter`, which explains it, and puts the functions of an idle
//! agent, and those that start a container, next to each other (docs/performance.md, Idle code).

use std::{env::var, process::Command};

/// A function that is in both goes to the first.
const SCRIPTS: [&str; 2] = ["start-code.ld", "idle-code.ld"];

fn main() {
    let link = |argument: &str| println!("cargo::rustc-link-arg-bins={argument}");
    if var("CARGO_CFG_TARGET_ARCH").is_ok_and(|arch| arch == "x86_64") {
        link("-Wl,-e,covey_entry");
        if let (Ok("release"), Ok(dir)) = (var("PROFILE").as_deref(), var("CARGO_MANIFEST_DIR")) {
            SCRIPTS.iter().for_each(|script| link(&format!("-T{dir}/{script}")));
        }
    }
    // Relocations in the short format: 2 MB less to read at each start. Only glibc 2.36 and later applies them.
    if glibc_minor_version() >= Some(36) {
        link("-Wl,-z,pack-relative-relocs");
    }
    if let Ok(path) = var("COVEY_LINK_MAP") {
        link(&format!("-Wl,-Map={path}"));
    }
    SCRIPTS.iter().for_each(|script| println!("cargo::rerun-if-changed={script}"));
    println!("cargo::rerun-if-env-changed=COVEY_LINK_MAP");
}

fn glibc_minor_version() -> Option<u32> {
    let said = Command::new("getconf").arg("GNU_LIBC_VERSION").output().ok()?.stdout;
    String::from_utf8(said).ok()?.trim().split('.').nth(1)?.parse().ok()
}
