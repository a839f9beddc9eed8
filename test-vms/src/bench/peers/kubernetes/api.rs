//! A client of the API server. It reuses connections and watches in Protobuf, so that it adds little to the server's work.

use std::io::{self, BufRead, Read, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use serde_json::Value;
use test_vms::https::{Client, Stream, read_head};
use test_vms::{Error, Result};

use super::config::{HOST, PORT, TOKEN};

const TIMEOUT: Duration = Duration::from_secs(180);
const MAX_BODY_BYTES: usize = 256 << 20;

/// The API server in the calling thread's network namespace.
pub(super) struct Api(Client);

impl Api {
    pub(super) fn trusting(certificate: &str) -> Result<Self> {
        Client::trusting(certificate).map(Self).map_err(Error::context("configure TLS"))
    }

    pub(super) fn connect(&self) -> Result<Connection> {
        let stream = self.0.connect(SocketAddr::from((Ipv4Addr::LOCALHOST, PORT)), HOST, TIMEOUT);
        let stream = stream.map_err(Error::context("connect to Kubernetes"))?;
        stream.get_ref().sock.set_read_timeout(Some(TIMEOUT)).map_err(Error::context("set a timeout"))?;
        Ok(Connection(stream))
    }

    pub(super) fn get(&self, path: &str) -> Result<String> {
        self.connect()?.request(&format!("GET {path}"), "").map_err(Error::context(format!("get {path}")))
    }
}

/// A connection to the API server.
pub(super) struct Connection(Stream);

impl Connection {
    /// Sends an object with a request such as `POST /api/v1/nodes`, and returns the stored object.
    pub(super) fn store(&mut self, method_and_path: &str, object: &Value) -> Result<Value> {
        let text =
            self.request(method_and_path, &object.to_string()).map_err(Error::context(method_and_path))?;
        serde_json::from_str(&text).map_err(Error::context("parse Kubernetes' response"))
    }

    /// Starts a watch, and returns the stream of its events.
    pub(super) fn watch(mut self, path: &str) -> io::Result<Stream> {
        // HTTP/1.0 avoids chunked encoding.
        self.send(&format!("GET {path} HTTP/1.0"), "application/vnd.kubernetes.protobuf", "")?;
        let head = read_head(&mut self.0)?;
        if is_success(&head) { Ok(self.0) } else { Err(io::Error::other(head)) }
    }

    fn request(&mut self, method_and_path: &str, body: &str) -> io::Result<String> {
        self.send(&format!("{method_and_path} HTTP/1.1"), "application/json", body)?;
        let head = read_head(&mut self.0)?;
        let length =
            head.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse::<usize>().ok());
        let bytes = match length {
            Some(length) => read_bytes(&mut self.0, length)?,
            None => read_chunks(&mut self.0)?,
        };
        let text = String::from_utf8_lossy(&bytes).into_owned();
        if is_success(&head) { Ok(text) } else { Err(io::Error::other(text)) }
    }

    fn send(&mut self, request_line: &str, accept: &str, body: &str) -> io::Result<()> {
        let text = format!(
            "{request_line}\r\nHost: {HOST}\r\nAuthorization: Bearer {TOKEN}\r\nAccept: {accept}\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        self.0.get_mut().write_all(text.as_bytes())
    }
}

fn is_success(head: &str) -> bool {
    matches!(head.split(' ').nth(1), Some("200" | "201"))
}

pub(super) fn read_bytes(stream: &mut impl Read, length: usize) -> io::Result<Vec<u8>> {
    if length > MAX_BODY_BYTES {
        return Err(io::Error::other("response too large"));
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn read_chunks(stream: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    while body.len() <= MAX_BODY_BYTES {
        let mut line = String::new();
        stream.read_line(&mut line)?;
        let length = usize::from_str_radix(line.trim(), 16).map_err(io::Error::other)?;
        body.extend(read_bytes(stream, length)?);
        read_bytes(stream, "\r\n".len())?;
        if length == 0 {
            return Ok(body);
        }
    }
    Err(io::Error::other("response too large"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_chunked_body_ends_before_the_next_response() {
        let mut stream: &[u8] = b"2\r\nab\r\na\r\n0123456789\r\n0\r\n\r\nHTTP";
        assert_eq!(read_chunks(&mut stream).unwrap(), b"ab0123456789");
        assert_eq!(stream, b"HTTP");
    }
}
