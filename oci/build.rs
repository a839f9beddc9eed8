//! The examples are programs with a waiter, so their entry point is that of the crate `waiter`.

fn main() {
    if std::env::var("CARGO_CFG_TARGET_ARCH").is_ok_and(|arch| arch == "x86_64") {
        println!("cargo::rustc-link-arg-examples=-Wl,-e,covey_entry");
    }
    println!("cargo::rerun-if-changed=build.rs");
}
