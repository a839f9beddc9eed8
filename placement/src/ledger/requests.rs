//! Answers to earlier requests. They make requests idempotent.

use alloc::sync::Arc;

use super::{Answer, AnsweredRequest, Ledger, RequestStamp};

/// Remembered requests for each principal. A client repeats only its last few.
pub(super) const MAX_REQUESTS_PER_PRINCIPAL: usize = 1024;
/// Principals whose requests are remembered. Beyond it, the one whose last request is oldest is dropped.
pub(super) const MAX_PRINCIPALS: usize = 256;

impl Ledger {
    /// The first answer to this request.
    pub fn previous_answer(&self, stamp: &RequestStamp) -> Option<&Answer> {
        let mine = self.requests.get(&stamp.principal.account())?;
        mine.iter().rev().find(|known| known.id == stamp.id).map(|known| &known.answer)
    }

    pub(super) fn remember(&mut self, index: u64, stamp: &RequestStamp, answer: &Answer) {
        debug_assert!(self.previous_answer(stamp).is_none(), "a request is executed at most once");
        let mine = Arc::make_mut(self.requests.entry(stamp.principal.account()).or_default());
        mine.push_back(Arc::new(AnsweredRequest { id: stamp.id.clone(), index, answer: answer.clone() }));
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
