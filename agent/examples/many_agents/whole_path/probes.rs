//! The passive half of SWIM. With the whole protocol, the simulated nodes would open a million connections to each other.

use foca::{Header, Identity, Member, Message, State};
use gossip::{peer::Peer, transport::Transport};

/// Responds to probes and refutes suspicions, without a list of members.
pub(super) struct Responder {
    transport: Transport,
    me: Peer,
    incarnation: u16,
}

impl Responder {
    pub(super) fn new(transport: Transport, me: Peer) -> Responder {
        Responder { transport, me, incarnation: 0 }
    }

    /// Tells a member that this node is alive.
    pub(super) fn announce(&self, to: Peer) {
        self.send(to, Message::Announce);
    }

    pub(super) fn handle(&mut self, datagram: &[u8]) {
        let (header, rest) = postcard::take_from_bytes::<Header<Peer>>(datagram).unwrap();
        if header.dst != self.me {
            return self.announce(header.src);
        }
        if updates(rest).any(|update| self.is_suspected_by(&update)) {
            self.incarnation += 1;
            self.send(header.src, Message::Gossip);
        }
        match header.message {
            Message::Ping(number) => self.send(header.src, Message::Ack(number)),
            Message::IndirectPing { origin, probe_number } => {
                self.send(header.src, Message::IndirectAck { target: origin, probe_number })
            }
            // The voters announce themselves only to members that they have declared dead.
            Message::TurnUndead | Message::Announce => {
                self.me = self.me.renew().unwrap();
                self.incarnation = 0;
                self.announce(header.src);
            }
            _ => {}
        }
    }

    fn is_suspected_by(&self, update: &Member<Peer>) -> bool {
        *update.id() == self.me
            && update.state() == State::Suspect
            && update.incarnation() >= self.incarnation
    }

    fn send(&self, to: Peer, message: Message<Peer>) {
        let header = Header { src: self.me, src_incarnation: self.incarnation, dst: to, message };
        self.transport.datagram(to, postcard::to_vec(&header).unwrap().into());
    }
}

/// Decodes what follows a datagram's header: the number of updates in two bytes, and the updates.
fn updates(bytes: &[u8]) -> impl Iterator<Item = Member<Peer>> {
    let mut rest = bytes.get(2..).unwrap_or_default();
    std::iter::from_fn(move || {
        let (update, after) = postcard::take_from_bytes(rest).ok()?;
        rest = after;
        Some(update)
    })
}
