//! The files in a volume.

use api::documents::volumes::{VolumeFile, VolumeFiles};

use crate::output::{table::Table, text, units::bytes};

fn path(file: &VolumeFile) -> String {
    text(format_args!("{}{}", file.path, if file.directory { "/" } else { "" }))
}

pub(crate) fn volume_files(files: &VolumeFiles) -> String {
    let table = Table::new(&files.items)
        .column(">SIZE", |file| bytes(file.bytes))
        .column("MODIFIED", |file| text(format_args!("{:.19}Z", file.modified)))
        .column("PATH", path)
        .render("the directory is empty");
    match files.omitted {
        0 => table,
        omitted => format!("{table}and {omitted} smaller entries"),
    }
}

pub(crate) fn volume_files_deleted(files: &VolumeFiles) -> String {
    let line = |file: &VolumeFile| {
        format!("deleted {} ({}) on {}\n", path(file), bytes(file.bytes), text(&files.node))
    };
    files.items.iter().map(line).collect()
}
