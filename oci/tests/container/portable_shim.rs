//! A shim with the usual entry point, as on processors other than x86-64: its waiter starts from `main`.
//!
//! It is a program of this crate and no example, because `build.rs` gives all examples the waiter's entry point.

fn main() -> std::process::ExitCode {
    oci::shim::main(std::env::args_os().skip(2))
}
