//! Delimits messages on the connection. A frame is a length of four bytes, big-endian, and then the message.

use std::{
    collections::VecDeque,
    io::{self, BufReader, IoSlice, Read},
    mem,
    net::TcpStream,
};

use mirror_core::{MAX_MESSAGE_BYTES, Request, Response};
use socket2::SockRef;

/// Writes wait for their flush, so that a commit takes one system call and few packets, unless they add up to this.
const BATCH_BYTES: usize = 64 << 10;
const MAX_SLICES: usize = 128;

/// The start of a frame whose last `data_bytes` are sent separately.
fn frame(message: &[u8], data_bytes: usize) -> Vec<u8> {
    let mut frame = Vec::with_capacity(size_of::<u32>() + message.len());
    frame.extend_from_slice(&((message.len() + data_bytes) as u32).to_be_bytes());
    frame.extend_from_slice(message);
    frame
}

pub(crate) fn response_frame(response: Response) -> io::Result<Vec<u8>> {
    Ok(frame(&response.encode().map_err(io::Error::other)?, 0))
}

/// The frame has two parts, so that the data of a write is not copied.
pub(crate) fn request_frame(mut request: Request) -> io::Result<[Vec<u8>; 2]> {
    let data = match &mut request {
        Request::Write { data, .. } => mem::take(data),
        _ => Vec::new(),
    };
    Ok([frame(&request.encode().map_err(io::Error::other)?, data.len()), data])
}

/// The receiving end of a connection.
pub(crate) struct Inbox<R> {
    stream: BufReader<R>,
    message: Vec<u8>,
}

impl<R: Read> Inbox<R> {
    pub(crate) fn new(stream: R) -> Self {
        Inbox { stream: BufReader::with_capacity(2 * BATCH_BYTES, stream), message: Vec::new() }
    }

    pub(crate) fn request(&mut self) -> io::Result<Request> {
        Request::decode(self.message()?).map_err(io::Error::other)
    }

    pub(crate) fn response(&mut self) -> io::Result<Response> {
        Response::decode(self.message()?).map_err(io::Error::other)
    }

    fn message(&mut self) -> io::Result<&[u8]> {
        let mut length = [0; 4];
        self.stream.read_exact(&mut length)?;
        let length = u32::from_be_bytes(length) as usize;
        if length > MAX_MESSAGE_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        if length > self.message.len() {
            self.message = vec![0; length];
        }
        self.stream.read_exact(&mut self.message[..length])?;
        Ok(&self.message[..length])
    }
}

/// The requests that the socket has not taken yet. The protocol's flow control bounds them.
#[derive(Default)]
pub(crate) struct Outbox {
    parts: VecDeque<Vec<u8>>,
    /// How much of the first part has been sent.
    sent_bytes: usize,
    /// How much was queued since the queue was empty.
    batch_bytes: usize,
    is_due: bool,
}

impl Outbox {
    pub(crate) fn push(&mut self, request: Request) -> io::Result<()> {
        self.is_due |= !matches!(request, Request::Write { .. });
        let [head, data] = request_frame(request)?;
        self.batch_bytes += head.len() + data.len();
        self.is_due |= self.batch_bytes >= BATCH_BYTES;
        self.parts.push_back(head);
        self.parts.push_back(data);
        Ok(())
    }

    /// Whether something should be sent now.
    pub(crate) fn is_due(&self) -> bool {
        self.is_due
    }

    /// Sends what is due, as far as that is possible without waiting.
    pub(crate) fn send(&mut self, stream: &TcpStream) -> io::Result<()> {
        while self.is_due {
            let mut slices: Vec<_> =
                self.parts.iter().take(MAX_SLICES).map(|part| IoSlice::new(part)).collect();
            if let Some(first) = slices.first_mut() {
                first.advance(self.sent_bytes);
            }
            match SockRef::from(stream)
                .send_vectored_with_flags(&slices, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
            {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                sent => self.advance(sent?),
            }
        }
        Ok(())
    }

    fn advance(&mut self, bytes: usize) {
        self.sent_bytes += bytes;
        while let Some(part) = self.parts.pop_front_if(|part| part.len() <= self.sent_bytes) {
            self.sent_bytes -= part.len();
        }
        if self.parts.is_empty() {
            self.batch_bytes = 0;
            self.is_due = false;
        }
    }
}
