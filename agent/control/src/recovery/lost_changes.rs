//! The file with the changes that this node had, and that the recovered cell lacks (PROTOCOL give-way). An admin repeats
//! the changes that they still want, and deletes the file.

use std::{collections::BTreeMap, convert::Infallible, path::Path, sync::Arc, time::Duration};

use agent_member::{
    dir::{DirError, read_json, write_json},
    retry::Retry,
};
use ledger::{Held, Item};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::Recovery;

const FILE: &str = "lost-changes.json";
/// How many changes the summary names.
const MAX_NAMED: usize = 5;
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// One item of the file.
#[derive(PartialEq, Serialize, Deserialize)]
struct LostChange {
    name: String,
    /// What happened, in one word.
    change: String,
    /// Somebody may have access again because this change is lost.
    may_revoke: bool,
    /// For a job, the document that `covey run` accepts. The file has no values of secrets.
    value: Value,
}

impl LostChange {
    fn of(held: &Held) -> LostChange {
        let value = match &held.item {
            Item::Job(_, job) => job.document.value(),
            Item::Node(_, member) => json!(member),
            Item::User(_, user) => json!(user),
            Item::Quota(_, bands) => json!(bands),
            Item::Token(_, token) => json!(token),
            Item::Settings(settings) => json!(settings),
            Item::Secret(..) => Value::Null,
        };
        LostChange {
            name: held.item.name(),
            change: held.verb().into(),
            may_revoke: held.may_revoke(),
            value,
        }
    }
}

fn read(path: &Path) -> Result<Option<Vec<LostChange>>, DirError> {
    read_json(path, "lost changes")
}

/// Adds changes to the file in the data directory, with the revocations first.
pub(super) fn save(dir: &Path, changes: impl IntoIterator<Item = Arc<Held>>) -> Result<(), DirError> {
    let path = dir.join(FILE);
    let mut all = read(&path)?.unwrap_or_default();
    for change in changes.into_iter().map(|held| LostChange::of(&held)) {
        if !all.contains(&change) {
            all.push(change);
        }
    }
    all.sort_by_key(|change| !change.may_revoke);
    write_json(&path, &all)?;
    tracing::warn!("{} lists {} changes that a recovery has lost", path.display(), all.len());
    Ok(())
}

/// Saves the changes that covey 2.0.0 holds in the ledger, because finishing the upgrade removes them from there.
pub(super) async fn save_held(recovery: &Recovery, dir: &Path) -> Infallible {
    let cell = &recovery.cell;
    let mut retry = Retry::new(&recovery.journal, "cannot save the held changes", RETRY_INTERVAL);
    let mut saved = BTreeMap::new();
    loop {
        let is_new = |held: &BTreeMap<_, _>| !held.is_empty() && *held != saved;
        cell.wait_until(|| is_new(&cell.state().recoveries.held)).await;
        let held = cell.state().recoveries.held.clone();
        match save(dir, held.values().cloned()) {
            Ok(()) => saved = held,
            Err(why) => sleep(retry.failed(why)).await,
        }
    }
}

/// Describes the file for `covey cell doctor`, for as long as the file exists.
pub(crate) fn summary(dir: &Path) -> Option<String> {
    let path = dir.join(FILE);
    let all = match read(&path) {
        Ok(all) => all?,
        // Without a free file descriptor, even a file that does not exist cannot be read.
        Err(why) => return path.exists().then(|| why.to_string()),
    };
    let named: Vec<String> =
        all.iter().take(MAX_NAMED).map(|it| format!("{} was {}", it.name, it.change)).collect();
    let revocations = all.iter().filter(|change| change.may_revoke).count();
    Some(format!(
        "a recovery has lost changes ({} in all, {revocations} that may revoke access): {}; see {}",
        all.len(),
        named.join(", "),
        path.display()
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ledger::{Command, Expect, Ledger};
    use model::ids::{CellId, JobKey, NodeId};

    use super::*;

    #[test]
    fn the_summary_names_revocations_first_until_the_file_is_deleted() {
        let mut old = Ledger::default();
        old.try_command(
            0,
            Command::CreateCell { cell: CellId("c".into()), name: "lab".into(), generation: 1 },
        )
        .unwrap();
        old.try_command(0, Command::Admit { node: NodeId(3), name: "n3".into() }).unwrap();
        let recovered = old.recovered(&old, 2, NodeId(1), &[].into(), 0);
        let document = json!({"name": "late", "task": {"image": "hello:1"}});
        let job = JobKey { owner: "ann".into(), name: "late".into() };
        let images = [("hello:1".into(), "sha256:0f".into())].into();
        old.try_command(0, Command::submit(job, document.clone(), images, Expect::Any)).unwrap();
        old.try_command(0, Command::Remove { node: NodeId(3), proof: None }).unwrap();

        let dir = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            save(dir.path(), old.surplus(NodeId(2), &recovered).held).unwrap();
        }
        let text = summary(dir.path()).unwrap();
        assert!(
            text.contains("(2 in all, 1 that may revoke access): node:n3 was removed, ann/late was created"),
            "{text}"
        );
        let path = dir.path().join(FILE);
        assert_eq!(read(&path).unwrap().unwrap()[1].value, document);
        std::fs::remove_file(path).unwrap();
        assert!(summary(dir.path()).is_none());
    }

    #[test]
    fn a_failure_to_read_counts_only_if_the_file_exists() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        std::fs::write(&path, "{").unwrap();
        assert!(summary(dir.path()).is_some());
        // Below a file, reading fails with another error than "not found".
        assert!(summary(&path).is_none());
    }
}
