//! Opens a connection between the copies. Both sides prove that they know the secret of the secondary's process,
//! without sending it. The mesh protects the rest of the stream.

use std::{
    io::{self, Read as _, Write as _},
    net::TcpStream,
    time::Duration,
};

use ring::{hmac, rand};

use crate::orders::Endpoint;

/// Names the protocol and its version.
pub(crate) const MAGIC: &[u8; 8] = b"covmirr1";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// A secret, a challenge or a proof.
type Token = [u8; 32];

/// The random values of one connection.
pub(crate) struct Challenges {
    pub(crate) primary: Token,
    pub(crate) secondary: Token,
}

/// A proof names its author, so that it cannot be reflected.
#[derive(Clone, Copy)]
pub(crate) enum Side {
    Primary = 0,
    Secondary = 1,
}

impl Challenges {
    fn text(&self, side: Side) -> Vec<u8> {
        [&MAGIC[..], &[side as u8], &self.primary, &self.secondary].concat()
    }

    pub(crate) fn proof(&self, secret: &Token, side: Side) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), &self.text(side))
    }

    fn check(&self, secret: &Token, side: Side, proof: &Token) -> io::Result<()> {
        hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, secret), &self.text(side), proof)
            .map_err(|_| io::Error::other("the peer has a different secret"))
    }
}

pub(crate) fn random() -> io::Result<Token> {
    let token = rand::generate(&rand::SystemRandom::new());
    Ok(token.map_err(|_| io::Error::other("the kernel provides no random numbers"))?.expose())
}

/// The primary's side.
pub(crate) fn connect(endpoint: &Endpoint) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&endpoint.address, CONNECT_TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    let primary = random()?;
    stream.write_all(&[&MAGIC[..], &primary].concat())?;
    let challenges = Challenges { primary, secondary: receive(&stream)? };
    challenges.check(&endpoint.secret, Side::Secondary, &receive(&stream)?)?;
    stream.write_all(challenges.proof(&endpoint.secret, Side::Primary).as_ref())?;
    stream.set_read_timeout(None)?;
    Ok(stream)
}

/// The secondary's side.
pub(crate) fn accept(mut stream: &TcpStream, secret: &Token) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    if receive(stream)? != *MAGIC {
        return Err(io::Error::other("the peer speaks another protocol"));
    }
    let challenges = Challenges { primary: receive(stream)?, secondary: random()? };
    let proof = challenges.proof(secret, Side::Secondary);
    stream.write_all(&[&challenges.secondary, proof.as_ref()].concat())?;
    challenges.check(secret, Side::Primary, &receive(stream)?)?;
    stream.set_read_timeout(None)
}

fn receive<const N: usize>(mut stream: &TcpStream) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => io::ErrorKind::TimedOut.into(),
        _ => error,
    })?;
    Ok(bytes)
}
