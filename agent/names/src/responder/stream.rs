//! Non-blocking, length-prefixed DNS messages over TCP.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    os::fd::{AsFd, AsRawFd as _, BorrowedFd},
};

use nix::{
    errno::Errno,
    poll::PollFlags,
    sys::socket::{AddressFamily, SockFlag, SockType, SockaddrStorage, connect, socket},
};

/// The size of the length prefix.
const LENGTH_BYTES: usize = 2;
/// Reading pauses while more than this is waiting to be sent.
const MAX_OUTPUT_BYTES: usize = 1 << 16;

pub(super) struct Stream {
    socket: TcpStream,
    input: Vec<u8>,
    output: Vec<u8>,
    max_message_bytes: usize,
    /// The peer has closed its sending side.
    pub(super) ended: bool,
}

impl Stream {
    /// Wraps a socket. Receiving a message longer than `max_message_bytes` is an error.
    pub(super) fn new(socket: TcpStream, max_message_bytes: usize) -> io::Result<Stream> {
        socket.set_nonblocking(true)?;
        Ok(Stream { socket, input: Vec::new(), output: Vec::new(), max_message_bytes, ended: false })
    }

    /// Starts a non-blocking connect. A later failure is returned by the next call to [`Stream::progress`].
    pub(super) fn connect(server: SocketAddr, max_message_bytes: usize) -> io::Result<Stream> {
        let family = if server.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let socket = socket(family, SockType::Stream, flags, None)?;
        match connect(socket.as_raw_fd(), &SockaddrStorage::from(server)) {
            Ok(()) | Err(Errno::EINPROGRESS) => Stream::new(socket.into(), max_message_bytes),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn interest(&self) -> PollFlags {
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::POLLIN, self.room() > 0);
        flags.set(PollFlags::POLLOUT, !self.output.is_empty());
        flags
    }

    /// How many bytes may be read now.
    fn room(&self) -> usize {
        if self.ended || self.is_full() {
            return 0;
        }
        (LENGTH_BYTES + self.max_message_bytes).saturating_sub(self.input.len())
    }

    /// Sends and receives as much as possible without blocking.
    pub(super) fn progress(&mut self) -> io::Result<()> {
        // Check for a socket error explicitly, because it would go unnoticed if there is nothing to read or
        // write.
        if let Some(error) = self.socket.take_error()? {
            return Err(error);
        }
        while !self.output.is_empty() {
            match self.socket.write(&self.output) {
                Ok(sent) => drop(self.output.drain(..sent)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        self.output.shrink_to_fit();
        let mut chunk = [0; 4096];
        while let room @ 1.. = self.room().min(chunk.len()) {
            match self.socket.read(&mut chunk[..room]) {
                Ok(0) => self.ended = true,
                Ok(read) => self.input.extend_from_slice(&chunk[..read]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// The next complete message that was received.
    pub(super) fn receive(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some((length, rest)) = self.input.split_first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let length = usize::from(u16::from_be_bytes(*length));
        if length > self.max_message_bytes {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let Some(message) = rest.get(..length).map(<[u8]>::to_vec) else { return Ok(None) };
        self.input.drain(..LENGTH_BYTES + length);
        Ok(Some(message))
    }

    /// Send a message with the next [`Stream::progress`].
    pub(super) fn send(&mut self, message: &[u8]) {
        if let Ok(length) = u16::try_from(message.len()) {
            self.output.extend_from_slice(&length.to_be_bytes());
            self.output.extend_from_slice(message);
        }
    }

    /// Returns whether the output buffer is full because the peer reads too slowly.
    pub(super) fn is_full(&self) -> bool {
        self.output.len() > MAX_OUTPUT_BYTES
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.output.len()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.output.is_empty() && self.input.is_empty()
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
