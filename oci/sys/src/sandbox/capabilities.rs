//! Drops capabilities. The bounding set stays, because it only matters to `execve`, which the filter refuses.

use caps::{CapSet, Capability, errors::CapsError};

pub(crate) fn mask(capabilities: &[Capability]) -> u64 {
    capabilities.iter().fold(0, |mask, capability| mask | capability.bitmask())
}

/// Drops all other capabilities of the calling thread. Emptying the inheritable set also empties the ambient set.
pub(crate) fn keep_only(capabilities: &[Capability]) -> Result<(), CapsError> {
    let allowed = mask(capabilities);
    let mut kept = caps::read(None, CapSet::Permitted)?;
    kept.retain(|held| held.bitmask() & allowed != 0);
    caps::clear(None, CapSet::Inheritable)?;
    // The effective set shrinks first, because it must stay within the permitted set.
    caps::set(None, CapSet::Effective, &kept)?;
    caps::set(None, CapSet::Permitted, &kept)
}
