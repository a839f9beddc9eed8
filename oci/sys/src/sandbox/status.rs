//! Reads from the kernel how a process is confined.

use std::{fmt::Display, fs};

use super::{Capability, capabilities};

/// The fields `CapEff`, `CapPrm`, `NoNewPrivs` and `Seccomp` of `/proc/PID/status`.
#[derive(Debug, Clone, Copy)]
pub struct Status {
    effective: u64,
    permitted: u64,
    no_new_privileges: bool,
    has_filter: bool,
}

impl Status {
    /// Returns `None` if the process does not exist.
    pub fn of(pid: impl Display) -> Option<Status> {
        let text = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let field = |name: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(name))?;
            u64::from_str_radix(value.trim(), 16).ok()
        };
        Some(Status {
            effective: field("CapEff:")?,
            permitted: field("CapPrm:")?,
            no_new_privileges: field("NoNewPrivs:")? == 1,
            has_filter: field("Seccomp:")? == 2,
        })
    }

    /// Whether the process has a filter, cannot gain privileges, and has no capability beyond `allowed`.
    pub fn is_confined_to(&self, allowed: &[Capability]) -> bool {
        let others = (self.effective | self.permitted) & !capabilities::mask(allowed);
        others == 0 && self.no_new_privileges && self.has_filter
    }
}
