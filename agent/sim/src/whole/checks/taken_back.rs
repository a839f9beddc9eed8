//! A document that was rolled back is not tried again until a user explicitly requests it
//! (PROTOCOL no-automatic-retry).

use std::collections::BTreeMap;

use ledger::{Command, Entry, Ledger};
use model::ids::Uid;
use serde_json::Value;

use super::CheckResult;
use crate::whole::history::{previous_record, was_rolled_back};

#[derive(Default)]
pub(in super::super) struct TakenBack(BTreeMap<Uid, Vec<Value>>);

impl TakenBack {
    pub(super) fn entry(&mut self, entry: &Entry, before: &Ledger, after: &Ledger) -> CheckResult {
        let asked = match &entry.command {
            Command::Submit(new) => new.again,
            _ => true,
        };
        // A job of a stack may be tried again as a part of another release.
        for (job, record) in after.jobs.iter().filter(|(_, record)| !record.stored().has_stack()) {
            let (Some(was), Some(update)) = (previous_record(before, job, record), &record.update) else {
                continue;
            };
            let Some(tried) = record.versions.iter().find(|known| known.version == update.to) else {
                continue;
            };
            let known = self.0.entry(record.uid).or_default();
            if !asked && update.id == after.applied && known.contains(&tried.document.value()) {
                return Err(
                    format!("{job} is updated again to a version that was rolled back: {update:?}").into()
                );
            }
            if was_rolled_back(was, record) {
                known.push(tried.document.value());
            }
        }
        Ok(())
    }
}
