//! Images (`covey image`).

use api::documents::{
    Coverage, List,
    images::{Image, ImageRemoved, ImagesPruned, RegistryLogin},
};

use super::{
    notes, optional, printable,
    table::Table,
    text,
    units::{bytes, known},
};

pub(crate) fn images(list: &List<Image>) -> String {
    let short =
        |digest: &str| text(digest.strip_prefix("sha256:").and_then(|hex| hex.get(..12)).unwrap_or(digest));
    let mut lines = Table::new(&list.items)
        .column("REFERENCE", |image| text(&image.reference))
        .column("DIGEST", |image| short(&image.digest))
        .column(">SIZE", |image| known(image.size_bytes, bytes))
        .column("NODES", |image| text(image.nodes.join(", ")))
        .render("no images; `covey image load FILE` loads one, `covey image pull REF` pulls one");
    for image in &list.items {
        for trouble in image.trouble.iter().flatten() {
            let reference = text(&image.reference);
            let trouble = printable(trouble);
            lines.push_str(&format!("note: no copy of {reference} on {trouble}\n"));
        }
    }
    lines + &notes(&list.coverage)
}

/// Formats the result of `image load`, which shares the image if an admin runs it.
pub(crate) fn loaded(list: &List<Image>) -> String {
    let mut lines = images(list);
    if list.items.iter().any(|image| !image.reference.contains(".invalid/")) {
        lines += "note: every user can run and read a loaded image; `covey image push` keeps one private\n";
    }
    lines
}

/// Formats the result of `image rm`, including any nodes that did not respond.
pub(crate) fn removed(done: &ImageRemoved, reference: &str) -> String {
    format!("removed {}\n", printable(reference)) + &not_reached(&done.missing)
}

/// Formats the result of `image prune` for each node. `with_loaded` says whether `--loaded` was given.
pub(crate) fn pruned(done: &ImagesPruned, with_loaded: bool) -> String {
    let mut lines = Table::new(&done.list.items)
        .column("NODE", |node| text(&node.node))
        .column(">FREED", |node| bytes(node.freed_bytes))
        .column("REMOVED", |node| text(node.images.join(", ")))
        .render("no node answered\n");
    for node in &done.list.items {
        if let Some(trouble) = &node.trouble {
            lines.push_str(&format!("note: {}: {}\n", text(&node.node), printable(trouble)));
        }
    }
    let kept: std::collections::BTreeSet<&str> =
        done.list.items.iter().flat_map(|node| &node.kept).map(String::as_str).collect();
    if !kept.is_empty() && !with_loaded {
        let names = text(Vec::from_iter(kept).join(", "));
        lines += &format!(
            "note: these unused images were loaded from files, and only --loaded removes them: {names}\n"
        );
    }
    lines + &notes(&done.list.coverage)
}

/// Formats the result of `image login` or `image logout`, including any nodes that did not respond.
pub(crate) fn logged_in(done: &RegistryLogin, what: &str) -> String {
    format!("{what} {} as {}\n", text(&done.registry), optional(done.user.as_ref()))
        + &not_reached(&done.missing)
}

/// Returns a note about the nodes that did not respond.
fn not_reached(missing: &[String]) -> String {
    notes(&Coverage::without(missing.to_vec()))
}
