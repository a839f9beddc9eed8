//! Sends netlink requests and reads the responses, for any netlink protocol.

use std::convert::Infallible;
use std::io;
use std::os::fd::AsFd as _;

use netlink_packet_core::{
    NLA_F_NESTED, NLA_F_NET_BYTEORDER, NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkBuffer,
    NetlinkDeserializable, NetlinkHeader, NetlinkMessage, NetlinkPayload, NetlinkSerializable,
    Parseable as _,
};
use netlink_sys::SocketAddr;
use nix::sys::socket::{setsockopt, sockopt};
use nix::sys::time::TimeVal;

/// A generous timeout that only guards against broken kernels, because locks can delay responses.
const ANSWER_TIMEOUT: TimeVal = TimeVal::new(20, 0);

/// A netlink socket. It belongs to the network namespace in which it was opened, wherever it is used.
pub(crate) struct Socket {
    inner: netlink_sys::Socket,
    sequence: u32,
}

/// A request that the kernel refused.
#[derive(Debug)]
pub(crate) struct Refused {
    /// The index of the request in its batch.
    pub(crate) at: usize,
    pub(crate) source: io::Error,
}

impl Socket {
    /// Opens a socket for a protocol such as `NETLINK_ROUTE` or `NETLINK_NETFILTER`.
    pub(crate) fn open(protocol: isize) -> io::Result<Socket> {
        let mut inner = netlink_sys::Socket::new(protocol)?;
        inner.bind_auto()?;
        setsockopt(&inner.as_fd(), sockopt::ReceiveTimeout, &ANSWER_TIMEOUT)?;
        // Do not echo the request in error messages.
        inner.set_cap_ack(true)?;
        // A batch of rules is a single datagram, which takes 2 MB for 50,000 elements. Without permission to
        // exceed the system's buffer limit, fall back to what the limit allows.
        setsockopt(&inner.as_fd(), sockopt::SndBufForce, &(32 << 20))
            .or_else(|_| setsockopt(&inner.as_fd(), sockopt::SndBuf, &(1 << 20)))?;
        // Each message of a batch may get its own error.
        setsockopt(&inner.as_fd(), sockopt::RcvBufForce, &(8 << 20))
            .or_else(|_| setsockopt(&inner.as_fd(), sockopt::RcvBuf, &(1 << 20)))?;
        Ok(Socket { inner, sequence: 0 })
    }

    /// Sends the requests as one datagram, and returns the first error. Only the last request that has flags is
    /// acknowledged, because a few hundred acknowledgements can overflow the socket.
    pub(crate) fn request<M: NetlinkSerializable>(&mut self, requests: Vec<(u16, M)>) -> Result<(), Refused> {
        let first = self.sequence.wrapping_add(1);
        let mut datagram = Vec::new();
        let mut waiting = Vec::new();
        let last = requests.iter().rposition(|(flags, _)| *flags != 0);
        for (at, (flags, message)) in requests.into_iter().enumerate() {
            waiting.push(Some(at) == last);
            let sequence = first.wrapping_add(u32::try_from(at).unwrap_or(u32::MAX));
            self.sequence = sequence;
            let flags = if Some(at) == last { flags | NLM_F_ACK } else { flags & !NLM_F_ACK };
            datagram.extend(serialized(message, flags | NLM_F_REQUEST, sequence));
        }
        let failed = |source| Refused { at: 0, source };
        self.send(&datagram).map_err(failed)?;
        while waiting.contains(&true) {
            let answer = self.receive().map_err(failed)?;
            for (header, payload) in messages(&answer) {
                // Ignore responses to earlier requests.
                let at = header.sequence_number.wrapping_sub(first) as usize;
                let (Some(wait), libc::NLMSG_ERROR) = (waiting.get_mut(at), i32::from(header.message_type))
                else {
                    continue;
                };
                *wait = false;
                // Returning early is safe, because later calls skip the remaining responses by their sequence
                // numbers.
                parse_ack(payload).map_err(|source| Refused { at, source })?;
            }
        }
        Ok(())
    }

    /// Sends one request, and waits for its acknowledgement.
    pub(crate) fn change(&mut self, flags: u16, message: impl NetlinkSerializable) -> io::Result<()> {
        self.request(vec![(flags, message)]).map_err(|refused| refused.source)
    }

    /// List all objects of a kind. Skips those that cannot be parsed (from a newer kernel or other programs).
    pub(crate) fn dump<M: NetlinkSerializable + NetlinkDeserializable>(
        &mut self,
        message: M,
    ) -> io::Result<Vec<M>> {
        let mut found = Vec::new();
        self.ask(message, NLM_F_DUMP, |answer| found.push(answer))?;
        Ok(found)
    }

    /// Sends one request and passes each response to `read`. Set `flags` to `NLM_F_DUMP` for all objects, or
    /// to `NLM_F_ACK` for one.
    pub(crate) fn ask<M: NetlinkSerializable + NetlinkDeserializable>(
        &mut self,
        message: M,
        flags: u16,
        mut read: impl FnMut(M),
    ) -> io::Result<()> {
        self.sequence = self.sequence.wrapping_add(1);
        self.send(&serialized(message, NLM_F_REQUEST | flags, self.sequence))?;
        loop {
            let answer = self.receive()?;
            for (header, payload) in messages(&answer) {
                if header.sequence_number != self.sequence {
                    continue;
                }
                match i32::from(header.message_type) {
                    libc::NLMSG_DONE => return Ok(()),
                    libc::NLMSG_ERROR => return parse_ack(payload),
                    _ => M::deserialize(&header, payload).into_iter().for_each(&mut read),
                }
            }
        }
    }

    /// Returns the underlying socket, in order to receive notifications.
    pub(crate) fn into_inner(self) -> netlink_sys::Socket {
        self.inner
    }

    fn send(&self, datagram: &[u8]) -> io::Result<()> {
        self.inner.send_to(datagram, &SocketAddr::new(0, 0), 0).map(drop)
    }

    fn receive(&self) -> io::Result<Vec<u8>> {
        loop {
            // Use a buffer as large as the kernel's biggest message. A smaller one splits dumps into many
            // parts, and some dumps get slower with each part.
            let mut answer = Vec::with_capacity(1 << 16);
            match self.inner.recv_from(&mut answer, 0).map(|_| answer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Err(io::Error::new(
                        io::ErrorKind::TimedOut,
                        "the kernel did not respond in time",
                    ));
                }
                other => return other,
            }
        }
    }
}

/// Reads a message of the type `NLMSG_ERROR`, which also reports success.
fn parse_ack(content: &[u8]) -> io::Result<()> {
    match content.first_chunk().map_or(0, |code| i32::from_ne_bytes(*code)) {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(-code)),
    }
}

fn serialized(message: impl NetlinkSerializable, flags: u16, sequence: u32) -> Vec<u8> {
    let mut header = NetlinkHeader::default();
    header.flags = flags;
    header.sequence_number = sequence;
    let mut message = NetlinkMessage::new(header, NetlinkPayload::InnerMessage(message));
    message.finalize();
    let mut bytes = vec![0; message.buffer_len().next_multiple_of(4)];
    message.serialize(&mut bytes);
    bytes
}

/// A raw message, for types that the netlink crates do not cover.
pub(crate) struct Raw {
    pub(crate) kind: u16,
    pub(crate) content: Vec<u8>,
}

impl NetlinkSerializable for Raw {
    fn message_type(&self) -> u16 {
        self.kind
    }

    fn buffer_len(&self) -> usize {
        self.content.len()
    }

    fn serialize(&self, buffer: &mut [u8]) {
        buffer.copy_from_slice(&self.content);
    }
}

impl NetlinkDeserializable for Raw {
    type Error = Infallible;

    fn deserialize(header: &NetlinkHeader, payload: &[u8]) -> Result<Raw, Infallible> {
        Ok(Raw { kind: header.message_type, content: payload.to_vec() })
    }
}

/// The messages in a datagram, each with its header.
pub(crate) fn messages(mut bytes: &[u8]) -> impl Iterator<Item = (NetlinkHeader, &[u8])> {
    const HEADER: usize = 16;
    std::iter::from_fn(move || {
        // Check for the end first, so that the crate does not format an error message.
        bytes.first()?;
        let header = NetlinkHeader::parse(&NetlinkBuffer::new_checked(bytes).ok()?).ok()?;
        let length = header.length as usize;
        let payload = bytes.get(HEADER..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((header, payload))
    })
}

/// The attributes in a message or in another attribute, each with its kind.
pub(crate) fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let [a, b, c, d] = *bytes.first_chunk()?;
        let length = u16::from_ne_bytes([a, b]) as usize;
        let kind = u16::from_ne_bytes([c, d]);
        let value = bytes.get(4..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind & !(NLA_F_NESTED | NLA_F_NET_BYTEORDER), value))
    })
}

/// Finds a nested attribute by following a path of attribute kinds.
pub(crate) fn attribute<'a>(bytes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().try_fold(bytes, |bytes, wanted| {
        attributes(bytes).find(|(kind, _)| kind == wanted).map(|(_, value)| value)
    })
}

/// Add an attribute to a message.
pub(crate) fn add_attribute(message: &mut Vec<u8>, kind: u16, value: &[u8]) {
    let length = value.len() as u16 + 4;
    message.extend([length, kind].map(u16::to_ne_bytes).as_flattened());
    message.extend(value);
    message.resize(message.len().next_multiple_of(4), 0);
}
