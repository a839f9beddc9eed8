//! Kernel limits that affect the agent. It raises those that it can, and warns about others that are too low.
//! A low limit never prevents startup.

use std::fs;

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Number of open files that an agent with many tasks needs. Some hosts refuse a higher limit even to root.
const MIN_OPEN_FILES: u64 = 20_000;
/// With a lower limit, a node with many tasks may run out of process ids.
const MIN_PID_MAX: u64 = 32_768;
/// Number of inotify instances, which clients use to follow logs and to detect new certificates.
const MIN_INOTIFY_INSTANCES: u64 = 128;

/// Raises the limits that can be raised. Returns a warning for each one that is still too low.
pub fn prepare() -> Vec<String> {
    let processes = check_sysctl("kernel.pid_max", MIN_PID_MAX, "processes");
    let inotify = check_sysctl("fs.inotify.max_user_instances", MIN_INOTIFY_INSTANCES, "inotify instances");
    [raise_open_files(), processes, inotify].into_iter().flatten().collect()
}

/// Returns a warning if the limit remains too low.
fn raise_open_files() -> Option<String> {
    let (soft, hard) = match getrlimit(Resource::RLIMIT_NOFILE) {
        Ok(limits) => limits,
        Err(error) => return Some(format!("cannot read the open file limit: {error}")),
    };
    if soft >= MIN_OPEN_FILES
        || setrlimit(Resource::RLIMIT_NOFILE, MIN_OPEN_FILES, hard.max(MIN_OPEN_FILES)).is_ok()
    {
        return None;
    }
    // Without CAP_SYS_RESOURCE, the hard limit cannot be raised. The warning applies whether or not this works.
    let _ = setrlimit(Resource::RLIMIT_NOFILE, hard.min(MIN_OPEN_FILES), hard);
    Some(format!(
        "only {hard} files may be open at once, which is too few for hundreds of tasks (LimitNOFILE={MIN_OPEN_FILES} in a unit)"
    ))
}

fn check_sysctl(sysctl: &str, wanted: u64, what: &str) -> Option<String> {
    let path = format!("/proc/sys/{}", sysctl.replace('.', "/"));
    let has: u64 = fs::read_to_string(path).ok()?.trim().parse().ok()?;
    (has < wanted)
        .then(|| format!("the kernel allows {has} {what}; many tasks need more: sysctl -w {sysctl}={wanted}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_limit_says_which_and_how_to_raise_it() {
        let warning = check_sysctl("kernel.pid_max", u64::MAX, "processes");
        assert!(warning.is_some_and(|w| w.contains("sysctl -w kernel.pid_max=")));
        assert_eq!(check_sysctl("kernel.pid_max", 1, "processes"), None);
        assert_eq!(check_sysctl("a.b", 1, "things"), None);
    }
}
