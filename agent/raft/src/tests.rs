//! The ledger on disks that are small, damaged or not its own, and the format of its records.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod golden;
mod trouble;

use std::collections::BTreeMap;

use ledger::{Command, Entry, Expect};
use model::ids::{CellId, JobKey, NodeId};
use serde_json::json;

pub(crate) const NODE: NodeId = NodeId(0xa);

pub(crate) fn entry(command: Command) -> Entry {
    Entry::new(None, 1_700_000_000_000, command)
}

pub(crate) fn first() -> Vec<Entry> {
    vec![
        entry(Command::CreateCell { cell: CellId("ab".repeat(32)), name: "home".into(), generation: 1 }),
        entry(Command::Admit { node: NODE, name: "a".into() }),
    ]
}

/// A job whose document is a little larger than `size` bytes.
pub(crate) fn submit(name: &str, size: usize) -> Entry {
    let task = json!({"image": "hello:1", "env": {"FILL": "x".repeat(size)}});
    entry(Command::submit(
        JobKey { owner: "root".into(), name: name.into() },
        json!({"name": name, "task": task}),
        BTreeMap::from([("hello:1".into(), format!("sha256:{}", "0".repeat(64)))]),
        Expect::Any,
    ))
}
