//! The cell itself: its members and settings, and operations that involve all of its nodes.

pub(crate) mod clock;
pub(crate) mod freeze;
pub(crate) mod held_changes;
pub(crate) mod image_settings;
pub(crate) mod log_forwarding;
pub(crate) mod network;
pub(crate) mod recovery;
pub(crate) mod restore;
pub(crate) mod roster;
pub(crate) mod rotation;
pub(crate) mod settings;
pub(crate) mod upgrades;
pub(crate) mod workers;

// Finds and replaces every `Sealed` value in the ledger, so that a rotation can reseal them
// (PROTOCOL reseal).

/// The last this many characters of an age file include its final tag, which is random.
const ID_CHARS: usize = 64;

impl Sealed {
    /// Returns an id that is unique to this ciphertext.
    pub fn id(&self) -> &str {
        self.text.get(self.text.len().saturating_sub(ID_CHARS)..).unwrap_or(&self.text)
    }

    /// A placeholder for a value that no authority can decrypt.
    pub fn lost() -> Sealed {
        Sealed { authority: CellId(String::new()), text: String::new() }
    }
}

impl Ledger {
    /// Returns all values that are sealed to this authority.
    pub fn sealed_to<'a>(&'a self, authority: &'a CellId) -> impl Iterator<Item = &'a Sealed> {
        let secrets = self.secrets.iter().flat_map(|(_, record)| record.all_sealed());
        let keys = self.domains.values().filter_map(key_of);
        let held = self.recoveries.held.values().flat_map(|held| sealed_in_held(held));
        let all = secrets.chain(keys).chain(sealed_in_settings(&self.settings)).chain(held);
        all.filter(move |sealed| sealed.authority == *authority)
    }

    /// Replaces the values sealed to `old`, matching them by id. Versions and indexes are preserved, so tasks
    /// and receivers notice nothing. Returns whether any value was replaced.
    pub(crate) fn reseal(&mut self, old: &CellId, values: &[(String, Sealed)]) -> bool {
        let by_id: BTreeMap<&str, &Sealed> = values.iter().map(|(id, new)| (id.as_str(), new)).collect();
        if !self.sealed_to(old).any(|sealed| by_id.contains_key(sealed.id())) {
            return false;
        }
        let replace: Replace<'_> = &|sealed| {
            by_id.get(sealed.id()).filter(|_| sealed.authority == *old).map(|new| Sealed::clone(new))
        };
        self.secrets.replace_sealed(replace);
        replace_in_settings(&mut self.settings, replace);
        let keys = self.domains.iter().filter_map(|(name, it)| Some((name.clone(), replace(key_of(it)?)?)));
        for (name, key) in keys.collect::<Vec<_>>() {
            let record = Arc::make_mut(&mut self.domains).get_mut(&name);
            if let Some(certificate) = record.and_then(|record| record.certificate.as_mut()) {
                certificate.key = key;
            }
        }
        let held =
            self.recoveries.held.iter().filter_map(|(name, it)| Some((name.clone(), replaced(it, replace)?)));
        for (name, held) in held.collect::<Vec<_>>() {
            Arc::make_mut(&mut self.recoveries).held.insert(name, held);
        }
        true
    }

    /// Returns a reported change in which the values sealed to a retired authority are marked as lost.
    pub(crate) fn without_retired(&self, held: &Arc<Held>) -> Arc<Held> {
        let is_retired =
            |sealed: &Sealed| self.rotation.as_ref().is_some_and(|it| !it.accepts(&sealed.authority));
        replaced(held, &|sealed| is_retired(sealed).then(Sealed::lost)).unwrap_or_else(|| held.clone())
    }
}

fn key_of(record: &DomainRecord) -> Option<&Sealed> {
    record.certificate.as_ref().map(|certificate| &certificate.key)
}

fn sealed_in_settings(settings: &Settings) -> impl Iterator<Item = &Sealed> {
    let store = settings.backups.store.iter().map(|store| &store.sealed);
    store.chain(settings.alerts.receivers.values().map(|receiver| &receiver.url))
}

fn sealed_in_held(held: &Held) -> Vec<&Sealed> {
    match &held.item {
        Item::Secret(_, record) => record.all_sealed().collect(),
        Item::Settings(settings) => sealed_in_settings(settings).collect(),
        Item::Job(..) | Item::Node(..) | Item::User(..) | Item::Quota(..) | Item::Token(..) => Vec::new(),
    }
}

fn replace_in_settings(settings: &mut Settings, replace: Replace<'_>) {
    if sealed_in_settings(settings).all(|sealed| replace(sealed).is_none()) {
        return;
    }
    let urls = Arc::make_mut(&mut settings.alerts).receivers.values_mut().map(|receiver| &mut receiver.url);
    for sealed in urls.chain(settings.backups.store.iter_mut().map(|store| &mut store.sealed)) {
        if let Some(new) = replace(sealed) {
            *sealed = new;
        }
    }
}

/// Returns a copy of `held` with its sealed values replaced, or `None` if there is nothing to replace.
fn replaced(held: &Held, replace: Replace<'_>) -> Option<Arc<Held>> {
    sealed_in_held(held).into_iter().find_map(replace)?;
    let mut held = held.clone();
    match &mut held.item {
        Item::Secret(_, record) => replace_in_secret(record, replace),
        Item::Settings(settings) => replace_in_settings(settings, replace),
        _ => {}
    }
    Some(Arc::new(held))
}

use std::{collections::BTreeMap, sync::Arc};

use model::ids::CellId;

use crate::{
    DomainRecord, Held, Item, Ledger, Sealed, Settings,
    addons::secrets::{Replace, replace_in_secret},
};
