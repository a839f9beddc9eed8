//! An HTTP/1.1 client, with or without TLS.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, ServerName, pem::PemObject as _};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

/// How long a client waits for each part of a response.
const PATIENCE: Duration = Duration::from_secs(10);

/// A connection over TLS.
pub type Stream = BufReader<StreamOwned<ClientConnection, TcpStream>>;

/// A client that trusts one authority.
#[derive(Clone, Debug)]
pub struct Client(Arc<ClientConfig>);

impl Client {
    /// Creates a client that trusts the CA certificate `authority`, given in PEM. Unparsable certificates are
    /// skipped.
    ///
    /// # Errors
    /// Fails if TLS cannot be configured.
    pub fn trusting(authority: &str) -> io::Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(authority.as_bytes()).flatten());
        #[expect(deprecated, reason = "ring is the only provider in the binary")]
        let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let config = config.with_safe_default_protocol_versions().map_err(io::Error::other)?;
        Ok(Self(Arc::new(config.with_root_certificates(roots).with_no_client_auth())))
    }

    /// Connects to the server of `name` at this address. The handshake is part of the first request.
    ///
    /// # Errors
    /// Fails if there is no connection within this time.
    pub fn connect(&self, at: SocketAddr, name: &str, within: Duration) -> io::Result<Stream> {
        let stream = TcpStream::connect_timeout(&at, within)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        let tls = ClientConnection::new(self.0.clone(), name).map_err(io::Error::other)?;
        Ok(BufReader::new(StreamOwned::new(tls, stream)))
    }

    /// Sends a single GET request on a new connection.
    ///
    /// # Errors
    /// Fails if there is no response, or the certificate is not valid for the name.
    pub fn get(&self, at: SocketAddr, name: &str, path: &str) -> io::Result<Response> {
        request(&mut self.connect(at, name, PATIENCE)?, &format!("GET {path}"), name, "")
    }
}

/// An HTTP response.
#[derive(Debug)]
pub struct Response {
    pub status: u16,
    /// The status line and the headers, in lower case.
    pub head: String,
    pub body: String,
}

/// Sends a request without a body and reads the response. The response's body is read only if it has a
/// `Content-Length`. `what` is the method and path. `headers` holds extra header lines, each ending in CRLF.
///
/// # Errors
/// Fails if the connection closes or times out.
pub fn request(
    stream: &mut BufReader<impl Read + Write>,
    what: &str,
    host: &str,
    headers: &str,
) -> io::Result<Response> {
    stream.get_mut().write_all(format!("{what} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n").as_bytes())?;
    let head = read_head(stream)?;
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    stream.read_exact(&mut body)?;
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0);
    Ok(Response { status, head, body: String::from_utf8_lossy(&body).into_owned() })
}

/// Reads the first line and the headers of a request or response. Returns them in lower case.
///
/// # Errors
/// Fails if the connection ends or times out.
pub fn read_head(stream: &mut BufReader<impl Read>) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head.to_ascii_lowercase())
}
