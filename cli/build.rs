//! Sets the entry point of the program to the one in the crate `waiter`, which explains it, and puts the functions of an idle
//! agent next to each other (docs/performance.md, Idle code).

use std::env::var;

fn main() {
    let link = |argument: &str| println!("cargo::rustc-link-arg-bins={argument}");
    if var("CARGO_CFG_TARGET_ARCH").is_ok_and(|arch| arch == "x86_64") {
        link("-Wl,-e,covey_entry");
        if let (Ok("release"), Ok(dir)) = (var("PROFILE").as_deref(), var("CARGO_MANIFEST_DIR")) {
            link(&format!("-T{dir}/idle-code.ld"));
        }
    }
    if let Ok(path) = var("COVEY_LINK_MAP") {
        link(&format!("-Wl,-Map={path}"));
    }
    println!("cargo::rerun-if-changed=idle-code.ld");
    println!("cargo::rerun-if-env-changed=COVEY_LINK_MAP");
}
