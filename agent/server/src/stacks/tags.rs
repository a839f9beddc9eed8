//! Describes the tags that a stack follows.

use api::documents::stack::TagItem;
use host::clock::rfc3339;
use ledger::{Ledger, stacks::StackKey};
use model::image::Pinned;

pub(super) fn describe(ledger: &Ledger, key: &StackKey) -> Vec<TagItem> {
    let mut items = Vec::new();
    for (image, tag) in ledger.followed_tags(key) {
        let record = &tag.record;
        let held = record.settled.as_deref().map(Pinned).filter(|settled| !tag.runs(*settled));
        items.push(TagItem {
            image,
            jobs: tag.jobs.keys().cloned().collect(),
            every_ms: tag.every_ms,
            checked: record.checked_ms.map(rfc3339),
            held: held.filter(|_| !record.has_released).map(|held| held.digest().to_owned()),
            trouble: record.trouble.as_ref().map(|trouble| trouble.text.clone()),
            trouble_since: record.trouble.as_ref().map(|trouble| rfc3339(trouble.since_ms)),
        });
    }
    items
}
