//! The attribute [`macro@needs`], which skips a test that cannot run on this machine.
//!
//! Rust's test harness has no way to skip a test once it has started: a test that returns early counts as
//! passed. So the build script examines the machine, and the attribute turns an unmet requirement into
//! `#[ignore = "reason"]`.
//!
//! Only tests use this crate, and it must not depend on any other crate of covey.
#![forbid(unsafe_code)]

use proc_macro::{TokenStream, TokenTree};

/// Each requirement, with the reason why this machine does not meet it. The reason is empty if it does.
const REQUIREMENTS: [(&str, &str); 7] = [
    ("root", env!("NEEDS_root")),
    ("tools", env!("NEEDS_tools")),
    ("cgroup_v1", env!("NEEDS_cgroup_v1")),
    ("cgroup_hybrid", env!("NEEDS_cgroup_hybrid")),
    ("io_controller", env!("NEEDS_io_controller")),
    ("bfq", env!("NEEDS_bfq")),
    ("swap", env!("NEEDS_swap")),
];

/// Skips the test unless this machine meets all listed requirements, and reports the first one that it does not meet.
/// Write it above `#[test]`, as in `#[testing::needs(root, tools)]`.
///
/// | requirement | meaning |
/// |---|---|
/// | `root` | the test runs as root |
/// | `tools` | the programs that `make test` installs are there |
/// | `cgroup_v1` | the memory controller is on cgroup v1 |
/// | `cgroup_hybrid` | cgroup v1 has the controllers, and cgroup v2 is mounted beside it |
/// | `io_controller` | cgroups can limit block I/O |
/// | `bfq` | the kernel has the I/O scheduler BFQ |
/// | `swap` | the kernel supports swap |
///
/// An unknown requirement is a compile error.
#[proc_macro_attribute]
pub fn needs(requirements: TokenStream, test: TokenStream) -> TokenStream {
    let names = requirements.into_iter().filter(|token| !matches!(token, TokenTree::Punct(_)));
    let reasons: Result<Vec<&str>, String> = names.map(|name| reason_to_skip(&name.to_string())).collect();
    let prefix = match reasons.map(|reasons| reasons.into_iter().find(|reason| !reason.is_empty())) {
        Ok(None) => return test,
        // A slow test has an `ignore` of its own, and the compiler would warn about the second one.
        Ok(Some(reason)) => format!("#[allow(unused_attributes)] #[ignore = {reason:?}]"),
        Err(message) => format!("compile_error!({message:?});"),
    };
    prefix.parse::<TokenStream>().into_iter().chain([test]).collect()
}

fn reason_to_skip(requirement: &str) -> Result<&'static str, String> {
    let found = REQUIREMENTS.iter().find(|(name, _)| *name == requirement);
    found.map(|(_, reason)| *reason).ok_or_else(|| {
        format!(
            "unknown requirement `{requirement}`; these are known: {}",
            REQUIREMENTS.map(|(name, _)| name).join(", ")
        )
    })
}
