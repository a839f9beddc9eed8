//! Parses the keys of the network policy: `networks`, `internal`, `allow`, `copy_of` and `copy_allow`.

use std::collections::BTreeSet;

use crate::job::{
    Job,
    container::Container,
    field::{DocumentError, Field, Table},
    name::is_plain,
    network::{Allowed, Destination, MAX_DESTINATIONS, OWNER_PREFIX},
};

const MAX_NETWORKS: usize = 16;
const MAX_NETWORK_NAME_BYTES: usize = 63;
const MAX_ALLOWED: usize = 64;

/// Copies the job-level keys that decide a task's policy group into `container`.
pub(super) fn read_group(table: &Table<'_>, container: &mut Container) -> Result<(), DocumentError> {
    table.read("networks", &mut container.networks, networks)?;
    table.read("copy_of", &mut container.copy_of, super::label)?;
    table.read("copy_allow", &mut container.copy_allow, destinations)?;
    table.read("internal", &mut container.internal, Field::flag)
}

fn destinations(f: &Field<'_>) -> Result<BTreeSet<Destination>, DocumentError> {
    let texts = f.texts("a list such as [\"mail\", \"192.0.2.7\"]", MAX_DESTINATIONS)?;
    texts.into_iter().map(|(text, item)| text.parse().map_err(|why| item.error(why, None))).collect()
}

fn networks(f: &Field<'_>) -> Result<BTreeSet<String>, DocumentError> {
    let mut all = BTreeSet::new();
    for (text, item) in f.texts("a list of names such as [\"front\", \"back\"]", MAX_NETWORKS)? {
        let name = text.strip_prefix(OWNER_PREFIX).unwrap_or(text);
        if name.len() > MAX_NETWORK_NAME_BYTES || !is_plain(name) {
            let hint = "use up to 63 letters, digits, `.`, `_` and `-`. To admit another owner, use `allow`";
            return Err(item.hinted(format_args!("must be the name of a network, not `{text}`"), hint));
        }
        all.insert(text.to_string());
    }
    if all.is_empty() {
        let hint = "for a task without any network, set network = \"none\" in [task]";
        return Err(f.hinted("must name at least one network", hint));
    }
    Ok(all)
}

pub(super) fn allow(f: &Field<'_>) -> Result<Vec<Allowed>, DocumentError> {
    let texts = f.texts("a list of owners or stacks such as [\"bob\", \"ann/shop\"]", MAX_ALLOWED)?;
    texts.into_iter().map(|(text, item)| text.parse().map_err(|why| item.error(why, None))).collect()
}

/// Rejects `internal` and `copy_of` where covey could not enforce them.
pub(super) fn check(table: &Table<'_>, job: &Job) -> Result<(), DocumentError> {
    let container = &job.task.container;
    if job.templates().any(|task| task.container.network.is_host()) {
        let message = "cannot restrict a task that uses its node's network";
        let keys: &[&str] = if container.internal { &["internal", "copy_of"] } else { &["copy_of"] };
        table.refuse(keys, message, "remove network = \"host\"")?;
    }
    if container.copy_of.is_none() {
        table.refuse(&["copy_allow"], "is only for the jobs of a copy", "remove it")?;
    }
    Ok(())
}
