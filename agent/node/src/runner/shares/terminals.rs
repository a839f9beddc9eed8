//! Keeps one tenant from taking all pseudoterminals. The kernel has a limit for each container and one for the
//! machine, but none for each user.

use std::fs;

use agent_core::shares::MAX_TASKS;
use oci::spec::MAX_TENANT_PSEUDOTERMINALS;

const SETTING: &str = "/proc/sys/kernel/pty/max";
/// All tasks of a tenant may have one part in this many of the machine's pseudoterminals.
const PARTS: usize = 8;

/// Raises the machine's limit if it is too low for that. Unused pseudoterminals need no memory.
pub(super) fn make_room() {
    let wanted = PARTS * MAX_TASKS * MAX_TENANT_PSEUDOTERMINALS as usize;
    let current = fs::read_to_string(SETTING).ok().and_then(|text| text.trim().parse::<usize>().ok());
    if current.is_some_and(|current| current < wanted)
        && let Err(error) = fs::write(SETTING, wanted.to_string())
    {
        tracing::warn!("one tenant can take all pseudoterminals: cannot set {SETTING} to {wanted}: {error}");
    }
}
