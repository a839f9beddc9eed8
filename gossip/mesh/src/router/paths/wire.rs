//! The datagrams that the mesh adds to WireGuard's: probes, and the envelopes in which relays carry datagrams.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use crate::keys::KeyId;

pub(super) const PROBE: u8 = 5;
pub(super) const TO_RELAY: u8 = 6;
pub(super) const FROM_RELAY: u8 = 7;
/// The number of relays that a closed node uses, and of the outer addresses that it learns from them.
pub(super) const MAX_RELAYS: usize = 2;

/// Identifies the sender of an envelope. It is derived from the secret that sender and receiver share.
pub(super) type Ticket = [u8; 8];

pub(super) struct Envelope<'a> {
    /// [`TO_RELAY`] or [`FROM_RELAY`].
    pub(super) kind: u8,
    pub(super) ticket: Ticket,
    /// The recipient on the way to the relay, and the original sender on the way from it.
    pub(super) far_end: KeyId,
    pub(super) content: &'a [u8],
}

impl<'a> Envelope<'a> {
    /// Accepts only WireGuard's messages and probes as content, so envelopes cannot be nested.
    pub(super) fn parse(datagram: &'a [u8]) -> Option<Envelope<'a>> {
        let mut reader = Reader(datagram);
        let [kind, _, _, _] = reader.bytes()?;
        let envelope =
            Envelope { kind, ticket: reader.bytes()?, far_end: reader.bytes()?, content: reader.0 };
        matches!(envelope.content, [1..=PROBE, 0, 0, 0, ..]).then_some(envelope)
    }

    pub(super) fn write(&self, buffer: &mut Vec<u8>) {
        buffer.clear();
        buffer.extend_from_slice(&[self.kind, 0, 0, 0]);
        buffer.extend_from_slice(&self.ticket);
        buffer.extend_from_slice(&self.far_end);
        buffer.extend_from_slice(self.content);
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Kind {
    #[default]
    Request = 0,
    Response = 1,
    /// An extra response from a port to which the recipient has never sent anything.
    Knock = 2,
    /// Opens the sender's own router, and is not meant to arrive.
    Opener = 3,
}

/// Whether a node receives unsolicited packets from outside its own network.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Openness {
    #[default]
    Untested = 0,
    Open = 1,
    Closed = 2,
}

/// Distinguishes a probe from all others between the same two nodes.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Serial {
    /// A random number that changes whenever the counter starts again.
    pub(super) series: u64,
    pub(super) counter: u64,
}

/// An unpredictable number in a request. By repeating it, the peer proves that it has received the request
/// (PROTOCOL probed-paths).
pub(super) type Challenge = [u8; 8];

#[derive(Clone, Default)]
pub(super) struct Body {
    pub(super) kind: Kind,
    /// Whether a request asks for a knock, or a response was preceded by one.
    pub(super) has_knock: bool,
    /// The request that a response or a knock belongs to.
    pub(super) request: Serial,
    pub(super) challenge: Challenge,
    /// In a direct response: the source of the request, and the requester's address in the peers file.
    pub(super) observed: Option<SocketAddr>,
    pub(super) listed: Option<SocketAddr>,
    /// The sender's outer addresses, if it wants to punch a hole.
    pub(super) punch: Vec<SocketAddr>,
}

/// All probes have the same size, unless a request is padded. An authentication tag follows each.
pub(super) struct Probe {
    pub(super) sender: KeyId,
    pub(super) recipient: KeyId,
    pub(super) serial: Serial,
    /// The sender's own openness and relays, which are more recent than those in the peers file.
    pub(super) openness: Openness,
    pub(super) relays: Vec<KeyId>,
    pub(super) body: Body,
}

impl Probe {
    pub(super) fn encode(&self) -> Vec<u8> {
        let body = &self.body;
        let mut bytes = vec![PROBE, 0, 0, 0, body.kind as u8, self.openness as u8, body.has_knock.into()];
        bytes.extend(self.sender);
        bytes.extend(self.recipient);
        write_serial(&mut bytes, self.serial);
        for index in 0..MAX_RELAYS {
            bytes.extend(self.relays.get(index).copied().unwrap_or_default());
        }
        write_serial(&mut bytes, body.request);
        bytes.extend(body.challenge);
        write_address(&mut bytes, body.observed);
        write_address(&mut bytes, body.listed);
        for index in 0..MAX_RELAYS {
            write_address(&mut bytes, body.punch.get(index).copied());
        }
        bytes
    }

    /// Ignores further bytes, so that a newer version can add fields.
    pub(super) fn parse(datagram: &[u8]) -> Option<Probe> {
        let mut reader = Reader(datagram);
        let [_, _, _, _, kind, openness, has_knock] = reader.bytes()?;
        Some(Probe {
            sender: reader.bytes()?,
            recipient: reader.bytes()?,
            serial: reader.serial()?,
            openness: *[Openness::Untested, Openness::Open, Openness::Closed].get(usize::from(openness))?,
            relays: (0..MAX_RELAYS)
                .filter_map(|_| reader.bytes().filter(|id| *id != KeyId::default()))
                .collect(),
            body: Body {
                kind: *[Kind::Request, Kind::Response, Kind::Knock, Kind::Opener].get(usize::from(kind))?,
                has_knock: has_knock != 0,
                request: reader.serial()?,
                challenge: reader.bytes()?,
                observed: reader.address(),
                listed: reader.address(),
                punch: (0..MAX_RELAYS).filter_map(|_| reader.address()).collect(),
            },
        })
    }
}

fn write_serial(bytes: &mut Vec<u8>, serial: Serial) {
    bytes.extend(serial.series.to_be_bytes());
    bytes.extend(serial.counter.to_be_bytes());
}

/// A missing address has the port 0.
fn write_address(bytes: &mut Vec<u8>, address: Option<SocketAddr>) {
    let ip = match address.map(|address| address.ip()) {
        Some(IpAddr::V4(ip)) => ip.to_ipv6_mapped(),
        Some(IpAddr::V6(ip)) => ip,
        None => Ipv6Addr::UNSPECIFIED,
    };
    bytes.extend(ip.octets());
    bytes.extend(address.map_or(0, |address| address.port()).to_be_bytes());
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn bytes<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*bytes)
    }

    fn serial(&mut self) -> Option<Serial> {
        Some(Serial { series: u64::from_be_bytes(self.bytes()?), counter: u64::from_be_bytes(self.bytes()?) })
    }

    fn address(&mut self) -> Option<SocketAddr> {
        let ip = Ipv6Addr::from(self.bytes::<16>()?).to_canonical();
        let port = u16::from_be_bytes(self.bytes()?);
        (port != 0).then_some(SocketAddr::new(ip, port))
    }
}
