//! The principal of a task with an identity: `OWNER/JOB/INDEX#UID#RIGHTS`. No user can have such a name, so code that does not know
//! tasks takes it for an unknown user, and never for the owner (PROTOCOL 300).

use alloc::{format, string::String};
use sha2::{Digest, Sha256};

use super::{JobKey, Principal, TaskKey, Uid};
use crate::text::hex;

/// What the principal of a task says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TaskPrincipal<'a> {
    pub(crate) job: JobKey,
    pub(crate) uid: Uid,
    /// The [`fingerprint`] of the rights with which it was started.
    pub(crate) rights: &'a str,
}

/// 64 bits of the SHA-256 of rights, in hex. They must be sorted.
pub(crate) fn fingerprint<'a>(rights: impl IntoIterator<Item = &'a String>) -> String {
    let mut hash = Sha256::new();
    for right in rights {
        hash.update((right.len() as u64).to_be_bytes());
        hash.update(right);
    }
    hex(&hash.finalize()[..8])
}

impl Principal {
    /// The maximum length of a principal.
    pub const MAX_BYTES: usize = 256;

    /// The principal of a task whose `identity` lists these rights. They must be sorted.
    pub fn of_task<'a>(job: &JobKey, task: TaskKey, rights: impl IntoIterator<Item = &'a String>) -> Self {
        Principal(format!("{job}/{}#{}#{}", task.index, task.uid, fingerprint(rights)))
    }

    /// Whether it is a task, not a user.
    pub fn is_task(&self) -> bool {
        self.0.contains('/')
    }

    /// In whose name it acts: a user in his own, a task in that of its owner.
    pub fn owner(&self) -> &str {
        self.0.split_once('/').map_or(&self.0, |(owner, _)| owner)
    }

    /// For people: `ann`, or `ann/controller/0`.
    pub fn name(&self) -> &str {
        self.0.split_once('#').map_or(&self.0, |(name, _)| name)
    }

    /// Whose share of a limit it uses. All tasks of an owner have one share, apart from the owner's own (PROTOCOL 304).
    pub fn account(&self) -> Principal {
        if self.is_task() { Principal(format!("{}/*", self.owner())) } else { self.clone() }
    }

    /// None: it is no task, or is malformed.
    pub(crate) fn task(&self) -> Option<TaskPrincipal<'_>> {
        let (owner, rest) = self.0.split_once('/')?;
        let (name, rest) = rest.split_once('/')?;
        let (uid, rights) = rest.split_once('#')?.1.split_once('#')?;
        Some(TaskPrincipal {
            job: JobKey { owner: owner.into(), name: name.into() },
            uid: uid.parse().ok()?,
            rights,
        })
    }
}
