//! Sets the entry point of the program to the one in the crate `waiter`, which explains it.

fn main() {
    if std::env::var("CARGO_CFG_TARGET_ARCH").is_ok_and(|arch| arch == "x86_64") {
        println!("cargo::rustc-link-arg-bins=-Wl,-e,covey_entry");
    }
    println!("cargo::rerun-if-changed=build.rs");
}
