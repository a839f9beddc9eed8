//! The protocol between the lab and the server in a virtual machine. A frame has a kind, a length and data; the first
//! frame is a request.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Maximum length of a frame; environments are the longest.
const MAX_FRAME_BYTES: u32 = 64 << 20;

/// A request from the lab.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Run a command until it ends; stdin, stdout and stderr follow as frames.
    Run {
        /// The program and its arguments.
        argv: Vec<OsString>,
        /// The complete environment.
        env: Vec<(OsString, OsString)>,
        /// The working directory; `/` if it does not exist.
        dir: PathBuf,
        /// Rows and columns of the command's terminal, if it should get one.
        terminal: Option<(u16, u16)>,
    },
    /// Start the agent in the background, as a service manager would.
    Start {
        /// The program and its arguments.
        argv: Vec<OsString>,
        /// The complete environment.
        env: Vec<(OsString, OsString)>,
        /// The file to which stdout and stderr are appended.
        log: PathBuf,
    },
    /// List the processes that have a command line.
    Processes,
    /// Check whether a process accepts connections on a Unix socket.
    Connects {
        /// The path of the socket.
        socket: PathBuf,
    },
}

/// The response to a request; it is the last frame.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    /// The request was successful.
    Yes,
    /// The request failed, for this reason.
    No(String),
    /// The command has ended.
    Ended {
        /// The exit code, if the command exited.
        code: Option<i32>,
        /// The signal, if the command was killed.
        signal: Option<i32>,
    },
    /// The PID of each process in the guest, and the contents of its `/proc/PID/cmdline`.
    Processes(Vec<(i32, Vec<u8>)>),
}

/// The kind of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum FrameKind {
    /// A request or a response, in JSON.
    Message = 0,
    /// Data for stdin, or from stdout.
    Data = 1,
    /// Data from stderr.
    Error = 2,
    /// End of stdin.
    End = 3,
    /// The terminal has been resized; rows and columns in JSON.
    Size = 4,
}

impl FrameKind {
    fn from_byte(byte: u8) -> io::Result<Self> {
        [Self::Message, Self::Data, Self::Error, Self::End, Self::Size]
            .into_iter()
            .find(|kind| *kind as u8 == byte)
            .ok_or_else(|| io::Error::other(format!("unknown kind of frame: {byte}")))
    }
}

pub(super) fn write_frame(to: &mut impl Write, kind: FrameKind, bytes: &[u8]) -> io::Result<()> {
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    let mut frame = vec![kind as u8];
    frame.extend(length.to_be_bytes());
    frame.extend(bytes);
    to.write_all(&frame)
}

pub(super) fn write_message(to: &mut impl Write, word: &impl Serialize) -> io::Result<()> {
    write_frame(to, FrameKind::Message, &serde_json::to_vec(word)?)
}

pub(super) fn read_frame(from: &mut impl Read) -> io::Result<(FrameKind, Vec<u8>)> {
    let mut header = [0; 5];
    from.read_exact(&mut header)?;
    let [kind, length @ ..] = header;
    let kind = FrameKind::from_byte(kind)?;
    let length = u32::from_be_bytes(length);
    if length > MAX_FRAME_BYTES {
        return Err(io::Error::other(format!("frame too long: {length} bytes")));
    }
    let mut bytes = vec![0; length as usize];
    from.read_exact(&mut bytes)?;
    Ok((kind, bytes))
}

pub(super) fn read_message<T: DeserializeOwned>(from: &mut impl Read) -> io::Result<T> {
    match read_frame(from)? {
        (FrameKind::Message, bytes) => Ok(serde_json::from_slice(&bytes)?),
        (kind, _) => {
            Err(io::Error::other(format!("expected a request or a response, got a frame of kind {kind:?}")))
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn frames_are_read_as_written() {
        let mut wire = Vec::new();
        write_frame(&mut wire, FrameKind::Error, b"no\0 text\xff").unwrap();
        write_message(&mut wire, &Response::Ended { code: Some(7), signal: None }).unwrap();
        let mut wire = &wire[..];
        assert_eq!(read_frame(&mut wire).unwrap(), (FrameKind::Error, b"no\0 text\xff".to_vec()));
        assert!(matches!(read_message(&mut wire).unwrap(), Response::Ended { code: Some(7), signal: None }));
        assert!(read_frame(&mut wire).is_err(), "the end has been reached");
    }

    #[test]
    fn invalid_frames_are_refused() {
        for bad in [&[9, 0, 0, 0, 0][..], &[0, 255, 255, 255, 255], &[0, 0, 0, 0, 9, 1]] {
            assert!(read_frame(&mut &*bad).is_err(), "{bad:?}");
        }
    }
}
