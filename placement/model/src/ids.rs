//! Identifiers, and the order between generations, activations and versions.
//!
//! The ids of nodes, jobs and tasks are serialized as text, so that they can be keys of JSON maps.

use std::{fmt, str::FromStr};

use derive_more::Display;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_with::{DeserializeFromStr, SerializeDisplay};
use sha2::{Digest, Sha256};

use crate::util::text::hex;

/// The text is not a valid identifier, name or amount.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not {wanted}")]
pub struct BadId {
    pub text: String,
    pub wanted: &'static str,
}

impl BadId {
    pub fn new(text: &str, wanted: &'static str) -> Self {
        BadId { text: text.to_string(), wanted }
    }
}

/// A node's id: the first 64 bits of its public key's hash. Written as 16 hex digits, since JSON readers round large
/// numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, JsonSchema, Display)]
#[schemars(with = "String")]
#[display("{_0:016x}")]
#[derive(SerializeDisplay, DeserializeFromStr)]
pub struct NodeId(pub u64);

impl FromStr for NodeId {
    type Err = BadId;
    fn from_str(s: &str) -> Result<Self, BadId> {
        let bad = || BadId::new(s, "a node id of 16 hex digits");
        if s.len() != 16 {
            return Err(bad());
        }
        u64::from_str_radix(s, 16).map(NodeId).map_err(|_| bad())
    }
}

/// The SHA-256 of the cell authority's public key, in 64 hex digits. The cell's name is only a label.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct CellId(pub String);

/// The user, program or node that makes a request. `root` is the root user on the local socket, and a name
/// containing `/` is a task.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Principal(pub String);

/// An idempotency key, which the client chooses at random for each operation. Repeating a request with the
/// same id has no further effect.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct RequestId(pub String);

impl RequestId {
    /// The maximum length of a request id.
    pub const MAX_BYTES: usize = 128;

    /// Deserializes an id from the ledger, replacing an overlong one with its hex-encoded SHA-256 hash.
    /// Earlier builds committed ids of any length. Hashing them on read shrinks such a ledger, and all voters
    /// still agree on which requests are repeats.
    pub fn deserialize_bounded<'de, D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let id = String::deserialize(d)?;
        if id.len() <= RequestId::MAX_BYTES {
            return Ok(RequestId(id));
        }
        Ok(RequestId(hex(&Sha256::digest(&id))))
    }
}

/// A job's user-facing identifier: its owner and name.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema, Display, Default,
)]
#[display("{owner}/{name}")]
pub struct JobKey {
    pub owner: String,
    pub name: String,
}

impl JobKey {
    /// Returns the key of a scheduled run of this job. It cannot collide with another job, because names in
    /// job files contain no dots.
    pub fn run(&self, number: u64) -> JobKey {
        JobKey { owner: self.owner.clone(), name: format!("{}.{number}", self.name) }
    }

    /// Returns the key range that covers all scheduled runs of this job.
    pub fn runs(&self) -> std::ops::Range<JobKey> {
        // `/` is the character after `.` in ASCII.
        self.run(0)..JobKey { owner: self.owner.clone(), name: format!("{}/", self.name) }
    }

    /// Returns the scheduled job that a run belongs to, or the job itself if it is not a run. Volumes, usage
    /// profiles and quota use this key.
    pub fn base(&self) -> JobKey {
        JobKey { owner: self.owner.clone(), name: base_name(&self.name).into() }
    }

    /// Returns the key with the same owner and another name.
    pub fn sibling(&self, name: &str) -> JobKey {
        JobKey { owner: self.owner.clone(), name: name.into() }
    }
}

/// A job's name without the number of a scheduled run.
pub fn base_name(name: &str) -> &str {
    name.split_once('.').filter(|(_, number)| number.parse::<u64>().is_ok()).map_or(name, |(base, _)| base)
}

/// Identifies one creation of a job (PROTOCOL job-uid). A later job of the same name has another uid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, JsonSchema)]
#[schemars(with = "String")]
#[derive(SerializeDisplay, DeserializeFromStr)]
pub struct Uid {
    /// The cell generation in which the job was created.
    pub cell: u64,
    /// The index of the ledger entry that created the job.
    pub index: u64,
    /// The job's zero-based position among the jobs created by that entry.
    pub part: u32,
}

/// Formats the uid as `CELL.INDEX` or `CELL.INDEX+PART`.
impl fmt::Display for Uid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.cell, self.index)?;
        if self.part > 0 { write!(f, "+{}", self.part) } else { Ok(()) }
    }
}

impl FromStr for Uid {
    type Err = BadId;
    fn from_str(s: &str) -> Result<Self, BadId> {
        let parse = || {
            let (whole, part) = s.split_once('+').unwrap_or((s, "0"));
            let (cell, index) = whole.split_once('.')?;
            Some(Uid { cell: cell.parse().ok()?, index: index.parse().ok()?, part: part.parse().ok()? })
        };
        parse().ok_or_else(|| BadId::new(s, "a job uid CELL.INDEX"))
    }
}

/// One index of one creation of a job. Ordered by job, then by index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Display)]
#[display("{uid}.{index}")]
#[derive(SerializeDisplay, DeserializeFromStr, JsonSchema)]
#[schemars(with = "String")]
pub struct TaskKey {
    pub uid: Uid,
    pub index: u32,
}

impl FromStr for TaskKey {
    type Err = BadId;
    fn from_str(s: &str) -> Result<Self, BadId> {
        let bad = || BadId::new(s, "a task key CELL.INDEX.TASK");
        let (uid, index) = s.rsplit_once('.').ok_or_else(bad)?;
        Ok(TaskKey { uid: uid.parse().map_err(|_| bad())?, index: index.parse().map_err(|_| bad())? })
    }
}

/// Orders the successive placements of a task. A later placer's generations are always greater
/// (PROTOCOL generations).
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema,
)]
#[serde(from = "[u64; 3]", into = "[u64; 3]")]
#[derive(Display)]
#[display("{cell}.{activation}.{seq}")]
pub struct Generation {
    pub cell: u64,
    /// Ledger index of the placer's own activation entry.
    pub activation: u64,
    pub seq: u64,
}

impl From<[u64; 3]> for Generation {
    fn from([cell, activation, seq]: [u64; 3]) -> Self {
        Generation { cell, activation, seq }
    }
}

impl From<Generation> for [u64; 3] {
    fn from(g: Generation) -> Self {
        [g.cell, g.activation, g.seq]
    }
}

impl Generation {
    /// Returns the activation of the placer that issued this generation.
    pub fn placer(&self) -> Activation {
        Activation { cell: self.cell, index: self.activation }
    }
}

/// The ledger entry by which a placer begins to act. Orders placers (PROTOCOL generations, activation,
/// agent-promise).
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema,
)]
pub struct Activation {
    pub cell: u64,
    pub index: u64,
}

/// A job's version (PROTOCOL generations): the cell generation in which it was committed, and a number that
/// counts from 1 within a uid.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema,
)]
pub struct Version {
    pub cell: u64,
    pub number: u64,
}

// The principal of an API token, written `NAME@OWNER#ID`. No user can have such a name (PROTOCOL api-token).

/// The parts of an API token's principal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenPrincipal<'a> {
    pub name: &'a str,
    pub owner: &'a str,
    /// A prefix of the token's hash, which tells the token from an earlier one of the same name.
    pub id: &'a str,
}

impl From<TokenPrincipal<'_>> for Principal {
    fn from(token: TokenPrincipal<'_>) -> Principal {
        Principal(format!("{}@{}#{}", token.name, token.owner, token.id))
    }
}

impl Principal {
    /// Parses an API token's principal. Returns `None` for a user or a task.
    pub fn api_token(&self) -> Option<TokenPrincipal<'_>> {
        let (name, rest) = self.0.split_once('@')?;
        let (owner, id) = rest.split_once('#')?;
        Some(TokenPrincipal { name, owner, id })
    }

    /// Whether the principal is an API token.
    pub fn is_api_token(&self) -> bool {
        self.api_token().is_some()
    }
}

// The principal of a task with an identity, written `OWNER/JOB/INDEX#UID#RIGHTS`. No user can have such a
// name, so code that is unaware of tasks treats it as an unknown user and never as the owner
// (PROTOCOL task-principal). A task that is limited to a stack has `#STACK` at the end.

/// Begins the entry of an `identity` that limits its tasks to one stack (PROTOCOL stack-limit).
pub const STACK_LIMIT: &str = "stack:";

/// The parsed parts of a task's principal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskPrincipal<'a> {
    pub job: JobKey,
    pub uid: Uid,
    /// The [`fingerprint`] of the rights that the task was started with.
    pub rights: &'a str,
    /// The stack to which the task was limited when it started.
    pub stack: Option<&'a str>,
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
        let rights: Vec<&String> = rights.into_iter().collect();
        let stack = rights.iter().find_map(|right| right.strip_prefix(STACK_LIMIT));
        let limit = stack.map(|stack| format!("#{stack}")).unwrap_or_default();
        Principal(format!("{job}/{}#{}#{}{limit}", task.index, task.uid, fingerprint(rights)))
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
        let mut parts = rest.split('#').skip(1);
        Some(TaskPrincipal {
            job: JobKey { owner: owner.into(), name: name.into() },
            uid: parts.next()?.parse().ok()?,
            rights: parts.next()?,
            stack: parts.next(),
        })
    }
}
