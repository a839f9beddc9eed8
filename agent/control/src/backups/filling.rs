//! Puts the data of one task into the volumes of another: from a backup, or straight from the volumes.

use std::collections::BTreeSet;

use api::documents::backups::{Backup, VolumesCopied};
use host::clock;
use ledger::Ledger;
use model::{
    error::Refusal,
    ids::{NodeId, Principal},
    job::container::Source,
    volume::{STAY_VOLUME, VolumeKey},
};
use wire::backups::{Fill, RenamedVolume, Step};

use super::{Backups, owned, unexpected, volumes};

/// What a task can give to another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offer {
    /// The volumes that have the data. They may belong to another index or job than the task that mounts them.
    pub source: VolumeKey,
    pub supply: Supply,
    /// The names of the volumes.
    pub names: Vec<String>,
    /// The size of the files.
    pub bytes: u64,
    /// The time of the data, in milliseconds since 1970.
    pub time_ms: u64,
}

/// Where the data of an [`Offer`] is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Supply {
    /// In the backup with this id, which any node can restore.
    Backup(String),
    /// In the volumes on this node. Only that node can make the copy, and it needs room for twice the data meanwhile.
    Live(NodeId),
}

/// Finds out what the task `source` would give, without copying anything: its newest backup that is not a dump, or
/// with `live` its volumes.
///
/// # Errors
/// Says why the data cannot be copied, or that `by` may not enter the task.
pub async fn inspect(
    backups: &Backups,
    by: &Principal,
    source: &VolumeKey,
    live: bool,
) -> Result<Offer, Refusal> {
    find(backups, by, source, live, None).await
}

/// Like [`inspect`], but `wanted` may select a backup by the prefix of its id.
///
/// # Errors
/// See [`inspect`].
pub async fn find(
    backups: &Backups,
    by: &Principal,
    source: &VolumeKey,
    live: bool,
    wanted: Option<&str>,
) -> Result<Offer, Refusal> {
    check_rights(&backups.cell.state(), by, source)?;
    let source = backups.cell.state().volumes_mounted_by(&source.job, source.index);
    if live && wanted.is_some() {
        return Err(Refusal::invalid("a copy of the live volumes cannot also name a backup"));
    }
    let (supply, found) = if live {
        let node = volumes::current_holder(backups, &source).await?;
        (Supply::Live(node), volumes::copy(backups, by, &source, node, Step::Measure).await?.backup)
    } else {
        let backup = choose(&source, owned::list(backups, by, &source).await?.items, wanted)?;
        (Supply::Backup(backup.id.clone()), backup)
    };
    let time_ms = clock::parse_rfc3339(&found.time).ok_or_else(unexpected)?;
    if !live {
        check_backup_of_stack(&backups.cell.state(), by, &source, time_ms)?;
    }
    Ok(Offer { source, supply, names: found.names, bytes: found.bytes, time_ms })
}

/// Backups do not record their stack, so one that is older than its job may be from another stack's job of that name
/// (PROTOCOL stack-limit).
fn check_backup_of_stack(
    ledger: &Ledger,
    by: &Principal,
    source: &VolumeKey,
    time_ms: u64,
) -> Result<(), Refusal> {
    let oldest = ledger.jobs.get(&source.job).and_then(|record| record.versions.first());
    if ledger.stack_limit(by).is_none() || oldest.is_some_and(|version| version.at_ms <= time_ms) {
        return Ok(());
    }
    Err(ledger.outside_limit(by, format!("a backup of {source} that is older than its job's versions")))
}

/// Whoever copies the data of a task can read it, so they need the same rights as for entering the task.
fn check_rights(ledger: &Ledger, by: &Principal, source: &VolumeKey) -> Result<(), Refusal> {
    let owner = source.job.owner.as_str();
    let is_foreign_token = by.is_api_token() && by.owner() != owner;
    if is_foreign_token || !ledger.acts_for(by, owner) {
        let who = by.name();
        let hint =
            format!("that needs the right jobs:{owner}, which an admin can give with `covey user grant`");
        return Err(Refusal::denied(format!("`{who}` may not copy the data of {source}"), &hint));
    }
    ledger.authorize_entry(by, &source.job)
}

/// Selects a backup of volumes from a list that begins with the newest.
fn choose(source: &VolumeKey, all: Vec<Backup>, wanted: Option<&str>) -> Result<Backup, Refusal> {
    let prefix = wanted.unwrap_or_default();
    let mut found = all.into_iter().filter(|backup| !backup.is_dump && backup.id.starts_with(prefix));
    let Some(newest) = found.next() else {
        let which =
            if prefix.is_empty() { String::new() } else { format!(" whose id begins with {prefix:?}") };
        let hint =
            format!("`covey volume backups {source}` lists what it has; a dump never replaces a volume");
        return Err(Refusal::not_found(
            format!("the store has no backup of the volumes of {source}{which}"),
            &hint,
        ));
    };
    if !prefix.is_empty() && found.next().is_some() {
        return Err(Refusal::invalid(format!("the ids of several backups begin with {prefix:?}")));
    }
    Ok(newest)
}

/// Creates the volumes `target` on `node`, which becomes their home. The target's job need not exist. The caller must
/// have checked that `by` may change it. Dropping the future cancels the copy.
///
/// # Errors
/// Refuses a target that has volumes. A failure leaves nothing behind.
pub async fn fill(
    backups: &Backups,
    by: &Principal,
    offer: &Offer,
    target: &VolumeKey,
    node: NodeId,
) -> Result<VolumesCopied, Refusal> {
    volumes::check_target(backups, target, false).await?;
    install(backups, by, offer, target, node, None, false).await
}

/// Checks that the jobs would find the offered data in the volumes `target`, and returns the volume to rename for that.
pub(super) fn check_offer(
    ledger: &Ledger,
    offer: &Offer,
    target: &VolumeKey,
) -> Result<Option<RenamedVolume>, Refusal> {
    if matches!(offer.supply, Supply::Live(_)) && offer.source == *target {
        return Err(Refusal::invalid(format!("the volumes of {target} cannot be copied onto themselves")));
    }
    mounted_names(ledger, target).map_or(Ok(None), |mounted| match_names(offer, target, &mounted))
}

pub(super) async fn install(
    backups: &Backups,
    by: &Principal,
    offer: &Offer,
    target: &VolumeKey,
    node: NodeId,
    renamed: Option<RenamedVolume>,
    replace: bool,
) -> Result<VolumesCopied, Refusal> {
    let source = offer.source.clone();
    let backup = match &offer.supply {
        Supply::Backup(id) => Some(id.clone()),
        Supply::Live(holder) if *holder != node => {
            let message =
                format!("only {} can copy the live volumes of {source}", backups.cell.name(*holder));
            return Err(Refusal::conflict(message, "make the copy there, and then use `covey volume move`"));
        }
        Supply::Live(_) => None,
    };
    let step = move |generation| Step::Fill(Box::new(Fill { source, backup, renamed, generation, replace }));
    volumes::restore_on_node(backups, by, target, node, step).await
}

/// The names that any job mounts from the volumes `target`, or `None` if their job does not exist.
fn mounted_names(ledger: &Ledger, target: &VolumeKey) -> Option<BTreeSet<String>> {
    ledger.jobs.get(&target.job)?;
    let mut names = BTreeSet::new();
    for (key, record) in ledger.jobs.iter().filter(|(key, _)| key.owner == target.job.owner) {
        let Ok(job) = record.job() else { continue };
        let container = &job.template(target.index).container;
        if container.volume_key(key, target.index) == *target {
            names.extend(container.volumes.iter().filter_map(|volume| match &volume.source {
                Source::Name(name) if name != STAY_VOLUME => Some(name.clone()),
                _ => None,
            }));
        }
    }
    Some(names)
}

/// Checks that the target would find the data under the names that it mounts. A single volume is renamed for that.
fn match_names(
    offer: &Offer,
    target: &VolumeKey,
    mounted: &BTreeSet<String>,
) -> Result<Option<RenamedVolume>, Refusal> {
    let mut offered: Vec<&str> = offer.names.iter().map(String::as_str).collect();
    offered.sort_unstable();
    let mounted: Vec<&str> = mounted.iter().map(String::as_str).collect();
    if offered == mounted {
        return Ok(None);
    }
    if let ([from], [to]) = (offered.as_slice(), mounted.as_slice()) {
        return Ok(Some(RenamedVolume { from: (*from).into(), to: (*to).into() }));
    }
    let listed = |names: &[&str]| if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    let message = format!(
        "the names of the volumes differ: {} has {}, but {target} mounts {}",
        offer.source,
        listed(&offered),
        listed(&mounted)
    );
    Err(Refusal::conflict(message, "give them the same names, or restore into a job that does not exist yet"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn key() -> VolumeKey {
        VolumeKey::reported("ann/db", 0).unwrap()
    }

    #[test]
    fn names_must_match_unless_each_side_has_one_volume() {
        let matched = |offered: &[&str], mounted: &[&str]| {
            let names = offered.iter().map(ToString::to_string).collect();
            let offer = Offer { source: key(), supply: Supply::Live(NodeId(1)), names, bytes: 0, time_ms: 0 };
            match_names(&offer, &key(), &mounted.iter().map(ToString::to_string).collect()).ok()
        };
        assert_eq!(matched(&["b", "a"], &["a", "b"]), Some(None));
        assert_eq!(matched(&["a"], &["b"]), Some(Some(RenamedVolume { from: "a".into(), to: "b".into() })));
        assert_eq!(matched(&["a", "b"], &["a"]), None);
        assert_eq!(matched(&["a"], &["a", "b"]), None);
        assert_eq!(matched(&["a"], &[]), None);
    }

    #[test]
    fn a_dump_is_never_chosen() {
        let backup = |id: &str, is_dump| Backup { id: id.into(), is_dump, ..Backup::default() };
        let all = vec![backup("d1", true), backup("a2", false), backup("a1", false)];
        let chosen = |wanted| choose(&key(), all.clone(), wanted).ok().map(|backup| backup.id);
        assert_eq!(chosen(None).as_deref(), Some("a2"));
        assert_eq!(chosen(Some("a1")).as_deref(), Some("a1"));
        assert_eq!(chosen(Some("a")), None);
        assert_eq!(chosen(Some("d1")), None);
    }
}
