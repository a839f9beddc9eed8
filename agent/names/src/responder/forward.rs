//! Forwards a query to the host's resolver. The query and its response pass through unchanged, except for the
//! id.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    os::fd::{AsFd, BorrowedFd},
    time::{Duration, Instant},
    vec,
};

use domain::base::{Message, iana::Rcode};
use nix::poll::PollFlags;

use super::stream::Stream;
use crate::answer::{Fallback, Transport};

/// How long to wait before also querying the next server.
const NEXT_SERVER_AFTER: Duration = Duration::from_millis(1500);
/// The timeout of a forwarded query. Clients retry after 2.5 to 5 s.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout if the name may belong to a job. It is shorter than the client's, so that `db.ann` resolves
/// even in a network without DNS.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_ANSWER_BYTES: usize = u16::MAX as usize;

pub(super) struct Forward {
    /// The client's original query id.
    id: [u8; 2],
    /// The query, with a new, unpredictable id.
    question: Vec<u8>,
    transport: Transport,
    fallback: Fallback,
    /// The servers that have not been tried yet.
    servers: vec::IntoIter<SocketAddr>,
    links: Vec<Link>,
    /// An error response to use if no other server does better.
    refusal: Option<Vec<u8>>,
    next_server: Instant,
    expires: Instant,
}

/// A socket for one query to one server, so that each query has its own source port.
enum Link {
    Udp(UdpSocket),
    Tcp(Stream),
}

impl Forward {
    /// Prepares to forward `question`, which must contain a complete header.
    pub(super) fn new(
        mut question: Vec<u8>,
        id: [u8; 2],
        transport: Transport,
        fallback: Fallback,
        servers: Vec<SocketAddr>,
        now: Instant,
    ) -> Forward {
        let clients = [question[0], question[1]];
        question[..2].copy_from_slice(&id);
        let timeout = if fallback.replaces_unknown { FALLBACK_TIMEOUT } else { QUERY_TIMEOUT };
        Forward {
            id: clients,
            question,
            transport,
            fallback,
            servers: servers.into_iter(),
            links: Vec::new(),
            refusal: None,
            next_server: now,
            expires: now + timeout,
        }
    }

    /// Reads responses and queries further servers, without blocking. Returns the final response once it is
    /// known.
    pub(super) fn progress(&mut self, now: Instant, buffer: &mut [u8]) -> Option<Vec<u8>> {
        let mut index = 0;
        while let Some(link) = self.links.get_mut(index) {
            match link.receive(&self.question, buffer) {
                Ok(None) => index += 1,
                Ok(Some(answer)) if !is_refusal(&answer) => return Some(self.final_answer(answer)),
                Ok(Some(refusal)) => {
                    self.refusal = Some(refusal);
                    self.links.swap_remove(index);
                }
                Err(_) => drop(self.links.swap_remove(index)),
            }
        }
        if self.links.is_empty() || now >= self.next_server {
            let link = self.servers.find_map(|at| Link::open(at, self.transport, &self.question).ok());
            self.next_server = if link.is_some() { now + NEXT_SERVER_AFTER } else { self.expires };
            self.links.extend(link);
        }
        (self.links.is_empty() || now >= self.expires).then(|| self.give_up())
    }

    /// Abandons the query, and returns the best available response.
    pub(super) fn give_up(&mut self) -> Vec<u8> {
        match self.refusal.take() {
            Some(refusal) => self.final_answer(refusal),
            None => std::mem::take(&mut self.fallback.answer),
        }
    }

    fn final_answer(&mut self, mut answer: Vec<u8>) -> Vec<u8> {
        let unknown = is_refusal(&answer) || code(&answer) == Some(Rcode::NXDOMAIN);
        if unknown && self.fallback.replaces_unknown {
            return std::mem::take(&mut self.fallback.answer);
        }
        answer[..2].copy_from_slice(&self.id);
        answer
    }

    /// Returns when [`Forward::progress`] must be called even if no socket becomes ready.
    pub(super) fn deadline(&self) -> Instant {
        self.next_server.min(self.expires)
    }

    pub(super) fn sockets(&self) -> impl Iterator<Item = (BorrowedFd<'_>, PollFlags)> {
        self.links.iter().map(|link| match link {
            Link::Udp(socket) => (socket.as_fd(), PollFlags::POLLIN),
            Link::Tcp(stream) => (stream.as_fd(), stream.interest()),
        })
    }
}

impl Link {
    fn open(server: SocketAddr, transport: Transport, question: &[u8]) -> io::Result<Link> {
        if transport == Transport::Tcp {
            let mut stream = Stream::connect(server, MAX_ANSWER_BYTES)?;
            stream.send(question);
            return Ok(Link::Tcp(stream));
        }
        let any: SocketAddr = match server {
            SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
            SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        };
        let socket = UdpSocket::bind(any)?;
        socket.set_nonblocking(true)?;
        // Connecting makes the kernel drop datagrams from other senders.
        socket.connect(server)?;
        socket.send(question)?;
        Ok(Link::Udp(socket))
    }

    fn receive(&mut self, question: &[u8], buffer: &mut [u8]) -> io::Result<Option<Vec<u8>>> {
        match self {
            Link::Udp(socket) => loop {
                match socket.recv(buffer) {
                    Ok(length) if is_response_to(&buffer[..length], question) => {
                        return Ok(Some(buffer[..length].to_vec()));
                    }
                    Ok(_) => {}
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                    Err(error) => return Err(error),
                }
            },
            Link::Tcp(stream) => {
                stream.progress()?;
                match stream.receive()? {
                    Some(answer) if is_response_to(&answer, question) => Ok(Some(answer)),
                    Some(_) => Err(io::ErrorKind::InvalidData.into()),
                    None if stream.ended => Err(io::ErrorKind::UnexpectedEof.into()),
                    None => Ok(None),
                }
            }
        }
    }
}

/// Returns whether `answer` is a response to `question`. An error response may omit a question that the
/// server could not parse.
fn is_response_to(answer: &[u8], question: &[u8]) -> bool {
    let (Ok(answer), Ok(question)) = (Message::from_slice(answer), Message::from_slice(question)) else {
        return false;
    };
    let header = answer.header();
    let without_question = header.qr()
        && header.id() == question.header().id()
        && header.rcode() != Rcode::NOERROR
        && answer.header_counts().qdcount() == 0;
    without_question || answer.is_answer(question)
}

fn code(message: &[u8]) -> Option<Rcode> {
    Message::from_slice(message).ok().map(|message| message.header().rcode())
}

/// Returns whether the next server should be tried after this response, as the C library would.
fn is_refusal(answer: &[u8]) -> bool {
    matches!(code(answer), None | Some(Rcode::SERVFAIL | Rcode::NOTIMP | Rcode::REFUSED))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use domain::base::{MessageBuilder, Name, Rtype};

    use super::*;

    #[test]
    fn only_an_answer_to_the_question_counts() {
        let message = |id, name: &str, code, is_answer| {
            let mut builder = MessageBuilder::new_vec();
            builder.header_mut().set_id(id);
            builder.header_mut().set_qr(is_answer);
            builder.header_mut().set_rcode(code);
            let mut builder = builder.question();
            if !name.is_empty() {
                builder.push((name.parse::<Name<Vec<u8>>>().unwrap(), Rtype::A)).unwrap();
            }
            builder.finish()
        };
        let question = message(7, "example.com", Rcode::NOERROR, false);
        let cases = [
            (message(7, "example.com", Rcode::NOERROR, true), true),
            (message(7, "example.com", Rcode::NXDOMAIN, true), true),
            (message(7, "", Rcode::FORMERR, true), true),
            (message(8, "example.com", Rcode::NOERROR, true), false),
            (message(7, "example.org", Rcode::NOERROR, true), false),
            (message(7, "example.com", Rcode::NOERROR, false), false),
            (message(7, "", Rcode::NOERROR, true), false),
            (vec![0, 7], false),
        ];
        for (index, (answer, expected)) in cases.iter().enumerate() {
            assert_eq!(is_response_to(answer, &question), *expected, "case {index}");
        }
    }
}
