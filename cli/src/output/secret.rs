//! Secrets (`covey secret`).

use std::time::SystemTime;

use wire::documents::{
    List,
    secret::{KnownSecret, SecretChanged},
};

use super::{
    joined, notes, optional,
    table::{RowStyle, Table},
    text,
    units::{age, bytes},
};

pub(crate) fn secrets(list: &List<KnownSecret>) -> String {
    let mut table = Table::fitting(&["SECRET", ">VERSION", ">SIZE", "SET", "BY", "JOBS"], false);
    for item in &list.items {
        let cells = [
            format!("{}/{}", text(&item.owner), text(&item.name)),
            item.version.to_string(),
            if item.lost { "lost".into() } else { bytes(item.bytes) },
            age(&item.set, SystemTime::now()),
            optional(item.by.as_ref()),
            text(joined(&item.jobs, " ")),
        ];
        table.row(RowStyle::Plain, cells);
    }
    let mut all = table.render("no secrets; `covey secret set NAME < FILE` creates one");
    if list.items.iter().any(|item| item.lost) {
        all.push_str("lost: the cell has a new authority, so set the secret again\n");
    }
    all + &notes(&list.coverage)
}

pub(crate) fn secret_changed(done: &SecretChanged) -> String {
    let name = text(&done.name);
    match done.version {
        None => format!("deleted the secret {name}"),
        Some(version) if !done.changed => {
            format!("the secret {name} has this value already, as version {version}")
        }
        Some(1) => format!("created the secret {name}"),
        Some(version) => format!("changed the secret {name} to version {version}"),
    }
}
