//! The payload of one Raft entry. All waiting ledger entries are batched together, because a flush costs the
//! same for any number of them.

use std::sync::OnceLock;

use ledger::{
    Entry,
    level::{EntryLevel, LEVEL},
};
use serde::{Deserialize, Serialize, de::Error as _};
use serde_json::value::RawValue;

/// Entries as JSON text, so that fields and commands that this version does not know are kept.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Batch(Vec<Box<RawValue>>);

impl Batch {
    /// Creates a batch with a single entry.
    ///
    /// # Errors
    /// Fails if the entry cannot be serialized.
    pub fn one(entry: &Entry) -> Result<Batch, serde_json::Error> {
        Ok(Batch(vec![serde_json::value::to_raw_value(entry)?]))
    }

    /// Moves the entries of `other` to the end of this batch.
    pub fn append(&mut self, mut other: Batch) {
        self.0.append(&mut other.0);
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the total size of the entries' JSON, in bytes.
    pub fn size(&self) -> usize {
        self.0.iter().map(|entry| entry.get().len()).sum()
    }

    /// The entries as JSON text.
    pub fn texts(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|entry| entry.get())
    }

    /// Parses the entries. An error means that an entry is corrupt or of an unknown kind.
    pub fn entries(&self) -> impl Iterator<Item = Result<Entry, serde_json::Error>> {
        self.0.iter().map(|entry| read_entry(entry.get()))
    }
}

/// Parses a ledger entry.
///
/// # Errors
/// Fails if the entry is corrupt, or needs a higher ledger level than this version supports.
pub fn read_entry(text: &str) -> Result<Entry, serde_json::Error> {
    let needs = serde_json::from_str::<EntryLevel>(text)?.level;
    if needs > known_level() {
        let known = known_level();
        let why = format!("it needs ledger level {needs}, and this version of covey knows level {known}");
        return Err(serde_json::Error::custom(why));
    }
    serde_json::from_str(text)
}

static KNOWN: OnceLock<u32> = OnceLock::new();

/// The newest ledger level that this process knows.
pub fn known_level() -> u32 {
    KNOWN.get().copied().unwrap_or(LEVEL)
}

/// Sets the newest level that this process knows. It must be called before a ledger is opened.
pub fn assume_level(level: u32) {
    // The level must not change once it is set, so only the first call has an effect.
    let _ = KNOWN.set(level);
}
