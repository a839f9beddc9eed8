//! Applies resource limits. Call these functions before entering a user namespace, in which hard limits cannot be raised.

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use oci_spec::runtime::{PosixRlimit, PosixRlimitBuilder, PosixRlimitType};

/// The limits that may exceed the agent's own. The spec bounds the first, and high values of the others need a right.
const RAISABLE: [Resource; 6] = [
    Resource::RLIMIT_NOFILE,
    Resource::RLIMIT_MEMLOCK,
    Resource::RLIMIT_MSGQUEUE,
    Resource::RLIMIT_NICE,
    Resource::RLIMIT_RTPRIO,
    Resource::RLIMIT_SIGPENDING,
];

/// Raises this process's limit so that the container can set `limit`. If that is not allowed, returns `limit`
/// capped to the current hard limit.
pub(super) fn make_room(limit: PosixRlimit) -> PosixRlimit {
    let resource = resource(limit.typ());
    let Ok((_, hard)) = getrlimit(resource) else { return limit };
    if limit.hard() <= hard {
        return limit;
    }
    // Raise the soft limit too, because a new user namespace is bounded by the soft limits of its creator.
    if RAISABLE.contains(&resource) && setrlimit(resource, limit.hard(), limit.hard()).is_ok() {
        return limit;
    }
    let lower = PosixRlimitBuilder::default().typ(limit.typ()).soft(limit.soft().min(hard)).hard(hard);
    lower.build().unwrap_or(limit)
}

/// Sets a limit of this process, capped as in [`make_room`].
pub(super) fn set(limit: PosixRlimit) -> nix::Result<()> {
    let limit = make_room(limit);
    setrlimit(resource(limit.typ()), limit.soft(), limit.hard())
}

fn resource(kind: PosixRlimitType) -> Resource {
    match kind {
        PosixRlimitType::RlimitAs => Resource::RLIMIT_AS,
        PosixRlimitType::RlimitCore => Resource::RLIMIT_CORE,
        PosixRlimitType::RlimitCpu => Resource::RLIMIT_CPU,
        PosixRlimitType::RlimitData => Resource::RLIMIT_DATA,
        PosixRlimitType::RlimitFsize => Resource::RLIMIT_FSIZE,
        PosixRlimitType::RlimitLocks => Resource::RLIMIT_LOCKS,
        PosixRlimitType::RlimitMemlock => Resource::RLIMIT_MEMLOCK,
        PosixRlimitType::RlimitMsgqueue => Resource::RLIMIT_MSGQUEUE,
        PosixRlimitType::RlimitNice => Resource::RLIMIT_NICE,
        PosixRlimitType::RlimitNofile => Resource::RLIMIT_NOFILE,
        PosixRlimitType::RlimitNproc => Resource::RLIMIT_NPROC,
        PosixRlimitType::RlimitRss => Resource::RLIMIT_RSS,
        PosixRlimitType::RlimitRtprio => Resource::RLIMIT_RTPRIO,
        PosixRlimitType::RlimitRttime => Resource::RLIMIT_RTTIME,
        PosixRlimitType::RlimitSigpending => Resource::RLIMIT_SIGPENDING,
        PosixRlimitType::RlimitStack => Resource::RLIMIT_STACK,
    }
}
