//! Remembers the responses to recent requests, which makes retries idempotent.

use std::sync::Arc;

use crate::{Answer, AnsweredRequest, Ledger, RequestStamp};

/// How many requests are remembered per principal. A client retries only its last few.
pub(crate) const MAX_REQUESTS_PER_PRINCIPAL: usize = 1024;
/// How many principals have their requests remembered. Beyond this, the least recently active one is dropped.
pub(crate) const MAX_PRINCIPALS: usize = 256;

impl Ledger {
    /// Returns the original response if this request was already applied. A rejection has only its error code.
    pub fn previous_answer(&self, stamp: &RequestStamp) -> Option<&Answer> {
        let mine = self.requests.get(&stamp.principal.account())?;
        mine.iter().rev().find(|known| known.id == stamp.id).map(|known| &known.answer)
    }

    /// Returns the index of the entry in which a recent request was applied.
    pub fn entry_of_request(&self, stamp: &RequestStamp) -> Option<u64> {
        let mine = self.requests.get(&stamp.principal.account())?;
        mine.iter().rfind(|known| known.id == stamp.id).map(|known| known.index)
    }

    pub(crate) fn remember(&mut self, index: u64, stamp: &RequestStamp, answer: &Answer) {
        debug_assert!(self.previous_answer(stamp).is_none(), "a request is executed at most once");
        let mine = Arc::make_mut(self.requests.entry(stamp.principal.account()).or_default());
        let answer = match answer {
            Answer::Refused(rejection) => Answer::Refused(rejection.without_details()),
            done => done.clone(),
        };
        mine.push_back(Arc::new(AnsweredRequest { id: stamp.id.clone(), index, answer }));
        if mine.len() > MAX_REQUESTS_PER_PRINCIPAL {
            mine.pop_front();
        }
        if self.requests.len() > MAX_PRINCIPALS {
            let last = |known: &Arc<AnsweredRequest>| known.index;
            let silent = self.requests.iter().min_by_key(|(_, theirs)| theirs.back().map(last));
            if let Some(principal) = silent.map(|(principal, _)| principal.clone()) {
                self.requests.remove(&principal);
            }
        }
    }
}
