//! A minimal PostgreSQL client. Unlike `psql`, it lets a test know exactly when a commit was acknowledged.

use std::{
    io::{self, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// Longer than any fault, so that a late acknowledgement from a deposed server is still noticed.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The length of a row's column count and of its first column's length.
const ROW_HEADER_BYTES: usize = 6;

pub(super) struct Connection(BufReader<TcpStream>);

impl Connection {
    pub(super) fn connect(server: SocketAddr) -> io::Result<TcpStream> {
        let stream = TcpStream::connect_timeout(&server, CONNECT_TIMEOUT)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        Ok(stream)
    }

    /// Logs in with version 3 of the protocol, without a password.
    pub(super) fn log_in(stream: TcpStream) -> io::Result<Self> {
        let mut connection = Self(BufReader::new(stream));
        connection.exchange(b"", b"\0\x03\0\0user\0postgres\0\0")?;
        Ok(connection)
    }

    /// Runs statements in one transaction, and returns their rows once it has committed. A row must have one column.
    pub(super) fn query(&mut self, statements: &str) -> io::Result<Vec<String>> {
        self.exchange(b"Q", format!("{statements}\0").as_bytes())
    }

    fn exchange(&mut self, kind: &[u8], body: &[u8]) -> io::Result<Vec<String>> {
        let length = u32::try_from(body.len() + 4).unwrap().to_be_bytes();
        self.0.get_mut().write_all(&[kind, &length[..], body].concat())?;
        let mut rows = Vec::new();
        loop {
            let mut header = [0_u8; 5];
            self.0.read_exact(&mut header)?;
            let [kind, length @ ..] = header;
            let mut body = vec![0; u32::from_be_bytes(length) as usize - 4];
            self.0.read_exact(&mut body)?;
            match kind {
                b'D' => rows.push(String::from_utf8_lossy(&body[ROW_HEADER_BYTES..]).into_owned()),
                b'E' => return Err(io::Error::other(String::from_utf8_lossy(&body).replace('\0', " "))),
                b'Z' => return Ok(rows),
                _ => {}
            }
        }
    }
}
