//! foca's datagram: a header, the number of updates in two bytes, and the updates.

use foca::{Header, Member};

use crate::peer::Peer;

/// A decoded datagram.
pub(super) struct Packet {
    pub(super) header: Header<Peer>,
    pub(super) updates: Vec<Member<Peer>>,
}

impl Packet {
    /// Decodes a datagram.
    ///
    /// # Errors
    /// Returns the reason why the bytes are not a valid datagram.
    pub(super) fn decode(bytes: &[u8]) -> Result<Packet, String> {
        let (header, mut rest) = postcard::take_from_bytes(bytes).map_err(|error| error.to_string())?;
        let mut updates = Vec::new();
        if let Some((count, after)) = rest.split_first_chunk() {
            rest = after;
            for _ in 0..u16::from_be_bytes(*count) {
                let (update, after) = postcard::take_from_bytes(rest).map_err(|error| error.to_string())?;
                updates.push(update);
                rest = after;
            }
        }
        if rest.is_empty() { Ok(Packet { header, updates }) } else { Err("trailing bytes".to_string()) }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        // Writing to a vector cannot fail.
        let mut bytes = postcard::to_vec(&self.header).unwrap_or_default();
        if !self.updates.is_empty() {
            bytes.extend((self.updates.len() as u16).to_be_bytes());
            bytes.extend(self.updates.iter().flat_map(|one| postcard::to_vec(one).unwrap_or_default()));
        }
        bytes
    }
}
