//! The tags that a stack follows.

use std::time::SystemTime;

use api::documents::stack::TagItem;
use model::{image::Pinned, job::quantity::format_duration};

use crate::output::{printable, table::paragraph, units::age};

pub(super) fn lines(tag: &TagItem, now: SystemTime) -> String {
    let image = printable(&tag.image);
    let every = format_duration(tag.every_ms);
    let checked = match &tag.checked {
        Some(time) => format!("checked {}", age(time, now)),
        None => "not checked yet".to_owned(),
    };
    let mut lines = paragraph(&format!("follows the tag {image} every {every}; {checked}"));
    if let Some(held) = &tag.held {
        let digest = printable(Pinned(held).short_digest());
        lines += &paragraph(&format!(
            "{image} is held back from {digest}, whose release failed or was undone, until the tag moves again"
        ));
    }
    if let (Some(why), Some(since)) = (&tag.trouble, &tag.trouble_since) {
        let why = printable(why);
        lines += &paragraph(&format!("cannot follow {image} (first failed {}): {why}", age(since, now)));
    }
    lines
}
