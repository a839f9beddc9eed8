//! Splits IPv4 packets for a path that may drop large ones (RFC 791, section 3.2). The receiver's kernel reassembles
//! them, so the mesh keeps no incomplete packets.

use super::IPV4_HEADER_BYTES;

/// With the headers of WireGuard and a relay, such a packet fits into the 1200 bytes that the agents' QUIC needs anyway.
pub(super) const SMALL_PACKET_BYTES: usize = 1136;

/// The positions of the header's fields.
const LENGTH: usize = 2;
const IDENTIFICATION: usize = 4;
const FLAGS_AND_OFFSET: usize = 6;
const CHECKSUM: usize = 10;

const DONT_FRAGMENT: u16 = 0x4000;
const MORE_FRAGMENTS: u16 = 0x2000;
const OFFSET_MASK: u16 = 0x1fff;
const OFFSET_UNIT_BYTES: usize = 8;

#[derive(Default)]
pub(super) struct Fragmenter {
    last_identification: u16,
}

impl Fragmenter {
    /// Splits a packet, which may itself be a fragment, into halves. Returns `None` if the packet is malformed.
    ///
    /// This ignores the "don't fragment" flag, because the device has promised its MTU to the sender.
    pub(super) fn split(&mut self, packet: &[u8]) -> Option<[Vec<u8>; 2]> {
        let header_bytes = usize::from(packet.first()? & 0x0f) * 4;
        if header_bytes < IPV4_HEADER_BYTES {
            return None;
        }
        let (header, payload) = packet.split_at_checked(header_bytes)?;
        let mut header = header.to_vec();
        let flags = u16::from_be_bytes([header[FLAGS_AND_OFFSET], header[FLAGS_AND_OFFSET + 1]]);
        if flags == DONT_FRAGMENT {
            // A sender may give all such packets the same identification (RFC 6864).
            self.last_identification = self.last_identification.wrapping_add(1);
            set_field(&mut header, IDENTIFICATION, self.last_identification);
        }
        let first_units = payload.len().div_ceil(2 * OFFSET_UNIT_BYTES);
        let (first, second) = payload.split_at_checked(first_units * OFFSET_UNIT_BYTES)?;
        let first_offset = flags & OFFSET_MASK;
        let second_offset = first_offset.checked_add(first_units.try_into().ok()?)?;
        if second_offset > OFFSET_MASK {
            return None;
        }
        Some([
            fragment(&header, MORE_FRAGMENTS | first_offset, first)?,
            fragment(&header, flags & MORE_FRAGMENTS | second_offset, second)?,
        ])
    }
}

fn fragment(header: &[u8], flags_and_offset: u16, payload: &[u8]) -> Option<Vec<u8>> {
    let mut packet = [header, payload].concat();
    let length = packet.len().try_into().ok()?;
    set_field(&mut packet, LENGTH, length);
    set_field(&mut packet, FLAGS_AND_OFFSET, flags_and_offset);
    set_field(&mut packet, CHECKSUM, 0);
    let checksum = !tun_rs::checksum(&packet[..header.len()], 0);
    set_field(&mut packet, CHECKSUM, checksum);
    Some(packet)
}

fn set_field(header: &mut [u8], position: usize, value: u16) {
    header[position..position + 2].copy_from_slice(&value.to_be_bytes());
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn packet(first_byte: u8, flags_and_offset: u16, bytes: usize) -> Vec<u8> {
        let mut packet = vec![first_byte; 1280];
        set_field(&mut packet, FLAGS_AND_OFFSET, flags_and_offset);
        packet.truncate(bytes);
        packet
    }

    #[test]
    fn only_packets_that_were_not_meant_to_be_fragmented_get_a_new_identification() {
        let mut fragmenter = Fragmenter::default();
        let mut identifications = |flags| {
            fragmenter.split(&packet(0x45, flags, 1276)).unwrap().map(|half| half[IDENTIFICATION + 1])
        };
        assert_eq!(identifications(DONT_FRAGMENT), [1, 1]);
        assert_eq!(identifications(DONT_FRAGMENT), [2, 2]);
        assert_eq!(identifications(DONT_FRAGMENT | MORE_FRAGMENTS), [0x45, 0x45]);
        assert_eq!(identifications(0), [0x45, 0x45]);
    }

    #[test]
    fn every_header_and_length_is_rejected_or_split_without_loss() {
        let mut fragmenter = Fragmenter::default();
        assert_eq!(fragmenter.split(&packet(0x45, OFFSET_MASK, 1280)), None);
        for header_words in 0..16 {
            let header_bytes = usize::from(header_words) * 4;
            for bytes in 0..=1280 {
                let Some([first, second]) = fragmenter.split(&packet(0x40 | header_words, 0, bytes)) else {
                    assert!(header_bytes < IPV4_HEADER_BYTES || bytes < header_bytes + OFFSET_UNIT_BYTES);
                    continue;
                };
                assert_eq!(first.len() + second.len(), bytes + header_bytes);
                assert!(first.len().max(second.len()) <= SMALL_PACKET_BYTES);
            }
        }
    }
}
