//! Secrets (`covey secret`).

use std::time::SystemTime;

use api::documents::{
    List,
    secrets::{KnownSecret, SecretChanged},
};

use crate::output::{
    notes, optional,
    table::Table,
    text,
    units::{age, bytes},
};

pub(crate) fn secrets(list: &List<KnownSecret>) -> String {
    let mut all = Table::fitting(&list.items, false)
        .column("SECRET", |item| format!("{}/{}", text(&item.owner), text(&item.name)))
        .column(">VERSION", |item| text(item.version))
        .column(">SIZE", |item| if item.lost { "lost".into() } else { bytes(item.bytes) })
        .column("SET", |item| age(&item.set, SystemTime::now()))
        .column("BY", |item| optional(item.by.as_ref()))
        .column("JOBS", |item| text(item.jobs.join(" ")))
        .render("no secrets; `covey secret set NAME < FILE` creates one");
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
            format!("the secret {name} already has this value, as version {version}")
        }
        Some(1) => format!("created the secret {name}"),
        Some(version) => format!("changed the secret {name} to version {version}"),
    }
}
