//! Collects pieces of logs for one JSON document.

use std::{cell::RefCell, collections::VecDeque};

use serde_json::Value;

/// The limit on the total size of a document's pieces.
const MAX_BYTES: usize = 256 << 20;
/// The memory overhead charged per piece, so that many small pieces also reach the limit.
const PIECE_BYTES: usize = 1 << 10;

/// The newest pieces of one or more logs.
#[derive(Default)]
pub(crate) struct Collected(RefCell<Pieces>);

#[derive(Default)]
struct Pieces {
    newest: VecDeque<Value>,
    /// The memory used by `newest`, in bytes.
    size: usize,
    /// The number of bytes of text that were dropped.
    omitted: usize,
}

impl Collected {
    pub(super) fn add(&self, piece: Value) {
        self.0.borrow_mut().add(piece, MAX_BYTES);
    }

    /// Stores the pieces in `document` under `key`, and the number of bytes that did not fit under `omitted`.
    pub(crate) fn add_to(self, document: &mut Value, key: &str) {
        let Pieces { newest, omitted, .. } = self.0.into_inner();
        if omitted > 0 {
            say!(
                "covey: the first {omitted} bytes do not fit into one document; `covey logs -f --json` has no limit"
            );
        }
        if let Some(fields) = document.as_object_mut() {
            fields.insert(key.to_owned(), Value::Array(newest.into()));
            fields.insert("omitted".to_owned(), omitted.into());
        }
    }
}

impl Pieces {
    fn add(&mut self, piece: Value, max_bytes: usize) {
        let text_bytes = |piece: &Value| piece["text"].as_str().map_or(0, str::len);
        self.size += PIECE_BYTES + text_bytes(&piece);
        self.newest.push_back(piece);
        while self.size > max_bytes
            && let Some(oldest) = self.newest.pop_front()
        {
            self.size -= PIECE_BYTES + text_bytes(&oldest);
            self.omitted += text_bytes(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_oldest_pieces_are_dropped_and_counted() {
        let mut pieces = Pieces::default();
        for text in ["first", "ab", "cd"] {
            pieces.add(json!({"text": text}), 2 * PIECE_BYTES + 10);
        }
        assert_eq!(pieces.newest, [json!({"text": "ab"}), json!({"text": "cd"})]);
        assert_eq!(pieces.omitted, 5);
    }
}
