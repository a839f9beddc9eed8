//! The rows of the table `releases`, which come from this node's ledger.

use std::collections::BTreeSet;

use ledger::{
    Ledger,
    stacks::{Release, ReleaseKind, StackKey},
};
use query::{page::PageWriter, tables::Table};
use serde_json::{Value, json};
use wire::observe::sql::Page;

const PAGE_ROWS: usize = 200;

/// Returns some columns of the releases of `owners`, or of all owners. SQLite applies the statement's conditions.
pub(super) fn pages(
    ledger: &Ledger,
    owners: Option<&BTreeSet<String>>,
    table: &Table,
    columns: &[String],
) -> Vec<Page> {
    let mut rows = Vec::new();
    for (key, stack) in &ledger.stacks {
        if owners.is_none_or(|owners| owners.contains(&key.owner)) {
            rows.extend(stack.releases.iter().map(|release| (key, release)));
        }
    }
    let mut pages = Vec::new();
    for (number, chunk) in rows.chunks(PAGE_ROWS).enumerate() {
        let mut page = PageWriter::new(&table.kinds(columns));
        for (id, (key, release)) in (number * PAGE_ROWS..).zip(chunk) {
            let mut row = vec![json!(id)];
            row.extend(columns.iter().map(|column| value(key, release, column)));
            page.push_json(&row);
        }
        pages.push(page.finish(None));
    }
    pages
}

fn value(key: &StackKey, release: &Release, column: &str) -> Value {
    let failure = release.failure.as_ref();
    match column {
        "time_s" => json!(release.at_ms / 1000),
        "ended_s" => json!(release.ended_ms.map(|ms| ms / 1000)),
        "owner" => json!(key.owner),
        "stack" => json!(key.name),
        "release" => json!(release.number),
        "state" => json!(release.state),
        "kind" if matches!(release.kind, ReleaseKind::Rollback { .. }) => json!("rollback"),
        "kind" => json!(release.kind),
        "made_by" => json!(release.by.as_ref().map(|by| by.name())),
        "message" => json!(release.message),
        "git_commit" => json!(release.commit),
        "failed_job" => json!(failure.map(|failure| &failure.job)),
        "reason" => json!(failure.map(|failure| failure.cause.to_string())),
        _ => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use ledger::stacks::Stack;
    use query::tables::RELEASES;

    use super::*;

    #[test]
    fn a_user_sees_only_the_releases_of_owners_whose_jobs_they_may_read() {
        let mut ledger = Ledger::at_newest_level();
        for owner in ["ann", "bob"] {
            let mut stack = Stack::default();
            stack.releases.push(Release { kind: ReleaseKind::Rollback { to: 1 }, ..Release::default() });
            ledger.stacks.insert(StackKey { owner: owner.into(), name: "shop".into() }, Arc::new(stack));
        }
        let table = Table::named(RELEASES).unwrap();
        let columns = ["owner", "state", "kind"].map(String::from);
        let owners = BTreeSet::from(["bob".to_owned()]);
        assert_eq!(pages(&ledger, Some(&owners), table, &columns)[0].texts, ["bob", "running", "rollback"]);
        assert_eq!(pages(&ledger, None, table, &columns)[0].texts, ["ann", "running", "rollback", "bob"]);
    }
}
