//! Capabilities of the calling process (capabilities(7)).

use caps::errors::CapsError;
use caps::{CapSet, Capability};

/// Drop a capability of the calling process permanently.
pub(super) fn drop_capability(capability: Capability) -> Result<(), CapsError> {
    // In this order: an effective capability must be permitted.
    let sets = [CapSet::Effective, CapSet::Inheritable, CapSet::Permitted];
    sets.into_iter().try_for_each(|set| caps::drop(None, set, capability))
}

/// Run `act` without a capability, and restore it.
pub(super) fn without<T>(capability: Capability, act: impl FnOnce() -> T) -> Result<T, CapsError> {
    let before = caps::read(None, CapSet::Effective)?;
    caps::drop(None, CapSet::Effective, capability)?;
    let done = act();
    caps::set(None, CapSet::Effective, &before)?;
    Ok(done)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_capability_is_restored() {
        let has = || caps::has_cap(None, CapSet::Effective, Capability::CAP_SYS_ADMIN).unwrap();
        assert!(has());
        assert!(!without(Capability::CAP_SYS_ADMIN, has).unwrap());
        assert!(has());
    }
}
