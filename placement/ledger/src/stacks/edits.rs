//! The changes that were made to the jobs of a stack outside of its source. `covey up` lists them before it undoes them
//! (PROTOCOL seen-changes).

use std::collections::BTreeSet;

use model::job::document::memory_bytes;
use serde_json::Value;

use super::{Edit, Release, Stack, StackKey};
use crate::{JobRecord, Ledger};

/// The bytes that are charged for an edit, excluding its value.
const EDIT_BYTES: u64 = 256;

const IMAGE_PATH: [&str; 2] = ["task", "image"];

impl Ledger {
    /// Returns how the jobs differ from the source of `release`: by its edits, and by the images that a rollback has kept. A later
    /// release from that source must not undo either without asking (PROTOCOL no-downgrade).
    pub fn edits_since(&self, key: &StackKey, stack: &Stack, release: &Release) -> Vec<Edit> {
        let mut edits = release.edits.clone();
        for (job, record) in self.members(key).filter(|(job, _)| self.keeps_newer_image(job, stack, release))
        {
            let path = IMAGE_PATH.map(String::from).to_vec();
            edits.retain(|edit| edit.job != job.name || edit.path != path);
            let value = record.document["task"]["image"].clone();
            edits.push(Edit { job: job.name.clone(), path, value, ..Edit::default() });
        }
        edits
    }
}

impl Edit {
    /// Whether this is an image that a rollback has kept, and not the change of a user.
    pub fn is_kept_image(&self) -> bool {
        self.by.is_none() && self.path == IMAGE_PATH
    }

    /// Returns the edits that turn one document of a job into another.
    pub fn between(job: &str, old: &Value, new: &Value) -> Vec<Edit> {
        let mut found = Vec::new();
        differences(Edit { job: job.into(), ..Edit::default() }, old, new, &mut found);
        found
    }

    /// Whether a document already has this value.
    pub fn is_in(&self, document: &Value) -> bool {
        *self.path.iter().fold(document, |table, key| &table[key]) == self.value
    }

    /// Gives a document this value. Does nothing if the path leads through a value that is not a table.
    pub fn apply(&self, document: &mut Value) {
        let Some((last, parents)) = self.path.split_last() else { return };
        let mut table = document;
        for key in parents {
            let Some(entries) = table.as_object_mut() else { return };
            table = entries.entry(key).or_insert_with(|| Value::Object(serde_json::Map::new()));
        }
        let Some(entries) = table.as_object_mut() else { return };
        match &self.value {
            Value::Null => entries.remove(last),
            value => entries.insert(last.clone(), value.clone()),
        };
    }

    pub(super) fn bytes(&self) -> u64 {
        EDIT_BYTES + memory_bytes(&self.value) as u64
    }
}

/// Adds the differences between two records of a job to `edits`. `made` says who has made them, and in which job.
pub(super) fn add(edits: &mut Vec<Edit>, made: &Edit, old: &JobRecord, new: &JobRecord) {
    let mut found = Vec::new();
    differences(made.clone(), &old.document, &new.document, &mut found);
    // A submission writes the present count into a document that has none.
    found.retain(|edit| edit.path != ["count"] || old.stored().has_count() || old.count() != new.count());
    for edit in found {
        edits.retain(|earlier| earlier.job != edit.job || !earlier.path.starts_with(&edit.path));
        edits.push(edit);
    }
}

/// Finds the values below the path of `at` that differ. A list counts as one value.
fn differences(at: Edit, old: &Value, new: &Value, found: &mut Vec<Edit>) {
    if old == new {
        return;
    }
    let Some(new_table) = new.as_object().filter(|_| old.is_object() || old.is_null()) else {
        return found.push(Edit { value: new.clone(), ..at });
    };
    let old_keys = old.as_object().into_iter().flat_map(|table| table.keys());
    for key in old_keys.chain(new_table.keys()).collect::<BTreeSet<_>>() {
        let mut below = at.clone();
        below.path.push(key.clone());
        differences(below, &old[key], &new[key], found);
    }
}
