//! Drops capabilities. The bounding set stays, because it only matters to `execve`, which the filter refuses.

use caps::{CapSet, errors::CapsError};

/// The capabilities that some helper needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capability {
    Chown,
    DacOverride,
    Fowner,
    Fsetid,
    NetAdmin,
    SysAdmin,
    SysNice,
    Setfcap,
}

impl From<Capability> for caps::Capability {
    fn from(capability: Capability) -> Self {
        match capability {
            Capability::Chown => Self::CAP_CHOWN,
            Capability::DacOverride => Self::CAP_DAC_OVERRIDE,
            Capability::Fowner => Self::CAP_FOWNER,
            Capability::Fsetid => Self::CAP_FSETID,
            Capability::NetAdmin => Self::CAP_NET_ADMIN,
            Capability::SysAdmin => Self::CAP_SYS_ADMIN,
            Capability::SysNice => Self::CAP_SYS_NICE,
            Capability::Setfcap => Self::CAP_SETFCAP,
        }
    }
}

pub(crate) fn mask(capabilities: &[Capability]) -> u64 {
    capabilities.iter().fold(0, |mask, capability| mask | caps::Capability::from(*capability).bitmask())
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
