//! The principal of a task with an identity, written `OWNER/JOB/INDEX#UID#RIGHTS`. No user can have such a
//! name, so code that is unaware of tasks treats it as an unknown user and never as the owner
//! (PROTOCOL task-principal).

use sha2::{Digest, Sha256};

use super::{JobKey, Principal, TaskKey, Uid};
use crate::util::text::hex;

/// The parsed parts of a task's principal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskPrincipal<'a> {
    pub job: JobKey,
    pub uid: Uid,
    /// The [`fingerprint`] of the rights that the task was started with.
    pub rights: &'a str,
}

/// Returns the first 64 bits of the SHA-256 hash of `rights`, in hex. The rights must be sorted.
pub fn fingerprint<'a>(rights: impl IntoIterator<Item = &'a String>) -> String {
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

    /// Whether the principal is a task rather than a user.
    pub fn is_task(&self) -> bool {
        self.0.contains('/')
    }

    /// Returns the name that the principal acts under: a user's own name, or the owner of a task or an API token.
    pub fn owner(&self) -> &str {
        if let Some(token) = self.api_token() {
            return token.owner;
        }
        self.0.split_once('/').map_or(&self.0, |(owner, _)| owner)
    }

    /// Returns the display name, such as `ann`, `ci@ann` or `ann/controller/0`.
    pub fn name(&self) -> &str {
        self.0.split_once('#').map_or(&self.0, |(name, _)| name)
    }

    /// Returns the account that limits are charged to. All of an owner's tasks share one account, which is
    /// separate from the owner's own (PROTOCOL task-principal).
    pub fn account(&self) -> Principal {
        if self.is_task() { Principal(format!("{}/*", self.owner())) } else { Principal(self.name().into()) }
    }

    /// Parses a task's principal. Returns `None` if the principal is not a task or is malformed.
    pub fn task(&self) -> Option<TaskPrincipal<'_>> {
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
