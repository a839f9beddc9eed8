//! Copies of stacks.

use api::documents::copies::{CopiedData, StackCopied};

use super::{
    joined, printable,
    table::{Table, paragraph},
    text,
    units::{bytes, rough_time},
};

/// Says how old the data of a new copy is, and what the copy lacks.
pub(crate) fn copied(copy: &StackCopied) -> String {
    let age = |data: &CopiedData| {
        let (age, unit) = rough_time(data.age_ms / 1000);
        format!("{age}{unit:.1}")
    };
    let table = Table::fitting(copy.data.iter(), false)
        .column("DATA OF", |data| format!("{}/{}", text(&data.job), data.index))
        .column("SIZE", |data| bytes(data.bytes))
        .column("FROM", |data| String::from(if data.is_live { "volumes" } else { "backup" }))
        .column("AGE", age)
        .column("VOLUMES", |data| joined(&data.names, ", "));
    let mut report = table.render("no data was copied");
    report.extend(copy.left_out.iter().map(|what| paragraph(&format!("left out: {}", printable(what)))));
    report
}
