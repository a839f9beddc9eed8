//! No acknowledged request is lost, and each is applied exactly once: its stored response never changes.

use std::collections::BTreeMap;

use ledger::{Answer, Ledger, RequestStamp};

use super::CheckResult;

#[derive(Default)]
pub(in super::super) struct Acked {
    answers: BTreeMap<RequestStamp, Answer>,
    /// Requests that were seen in a ledger. Every newer ledger must have them.
    seen: BTreeMap<RequestStamp, ()>,
}

impl Acked {
    pub(in super::super) fn acknowledged(&mut self, stamp: RequestStamp, answer: Answer) {
        self.answers.insert(stamp, answer);
    }

    pub(in super::super) fn count(&self) -> usize {
        self.answers.len()
    }

    /// Checks a ledger that is newer than any checked so far.
    pub(super) fn ledger(&mut self, ledger: &Ledger) -> CheckResult {
        for (stamp, answer) in &self.answers {
            match ledger.previous_answer(stamp) {
                Some(kept) if kept == answer => drop(self.seen.insert(stamp.clone(), ())),
                None if !self.seen.contains_key(stamp) => {}
                kept => return Err(lost(stamp, answer, kept, ledger).into()),
            }
        }
        Ok(())
    }

    /// Checks the ledger of a new placer, or the final one: it must have all requests (PROTOCOL activation).
    pub(in super::super) fn all_in(&self, ledger: &Ledger) -> CheckResult {
        let mut kept =
            self.answers.iter().map(|(stamp, answer)| (stamp, answer, ledger.previous_answer(stamp)));
        match kept.find(|(_, answer, kept)| *kept != Some(answer)) {
            Some((stamp, answer, kept)) => Err(lost(stamp, answer, kept, ledger).into()),
            None => Ok(()),
        }
    }
}

fn lost(stamp: &RequestStamp, answer: &Answer, kept: Option<&Answer>, ledger: &Ledger) -> String {
    let by = &stamp.principal.0;
    let id = &stamp.id.0;
    format!("{by}'s request {id} was answered {answer:?}; the ledger at {} has {kept:?}", ledger.applied)
}
