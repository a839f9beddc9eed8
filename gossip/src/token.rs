//! Join tokens: `covey1.CELL.SECRET`. CELL is the authority's fingerprint, so no other cell can impersonate it. The
//! ledger stores only the hash of SECRET.

use std::str::FromStr;

use model::{ids::CellId, util::text::hex};
use ring::digest::{SHA256, digest};

/// A join token. Its debug output leaves out the secret, since that output gets into logs.
#[derive(derive_more::Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[debug("covey1.{}.…", cell.0)]
#[display("{}", wire::join::token_text(&cell.0, secret))]
pub struct Token {
    pub cell: CellId,
    secret: String,
}

/// The text is not a valid token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadToken {
    #[error("this is not a covey token: a token begins with `covey1.`")]
    NotAToken,
    #[error("this token is for a newer covey (it begins with `{0}`): upgrade covey on this machine first")]
    Newer(String),
    #[error(
        "the token is damaged: its {0} must be {1} hex digits. Copy it again, or get a new one with `covey cell token`"
    )]
    Damaged(&'static str, usize),
}

impl Token {
    /// Creates a token from `secret`, which must be random.
    pub fn new(cell: CellId, secret: [u8; 16]) -> Token {
        Token { cell, secret: hex(&secret) }
    }

    /// The secret. Send it only over a connection to a verified member of the cell.
    pub fn secret(&self) -> &str {
        &self.secret
    }

    /// Returns the hex-encoded SHA-256 hash that the ledger stores. Unlike a password, a random 128-bit
    /// secret needs nothing stronger.
    pub fn hash(secret: &str) -> String {
        hex(digest(&SHA256, secret.as_bytes()).as_ref())
    }
}

impl FromStr for Token {
    type Err = BadToken;

    fn from_str(text: &str) -> Result<Token, BadToken> {
        let mut parts = text.trim().split('.');
        match parts.next() {
            Some("covey1") => {}
            Some(other)
                if other.strip_prefix("covey").is_some_and(|n| n.parse::<u32>().is_ok_and(|n| n > 1)) =>
            {
                return Err(BadToken::Newer(other.to_string()));
            }
            _ => return Err(BadToken::NotAToken),
        }
        let mut hex = |what, digits| {
            let part = parts.next().unwrap_or_default();
            let good = part.len() == digits && part.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
            if good { Ok(part.to_string()) } else { Err(BadToken::Damaged(what, digits)) }
        };
        let token = Token { cell: CellId(hex("fingerprint", 64)?), secret: hex("secret", 32)? };
        if parts.next().is_some() { Err(BadToken::Damaged("secret", 32)) } else { Ok(token) }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn printed_and_read_back() {
        let token = Token::new(CellId("ab".repeat(32)), [7; 16]);
        let text = token.to_string();
        assert_eq!(text, format!("covey1.{}.{}", "ab".repeat(32), "07".repeat(16)));
        assert_eq!(text.parse::<Token>().unwrap(), token);
        assert_eq!(format!(" {text}\n").parse::<Token>().unwrap(), token);
        assert!(!format!("{token:?}").contains(token.secret()));
        assert_eq!(Token::hash("abc"), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    }

    #[test]
    fn what_is_wrong_is_said() {
        let good = Token::new(CellId("ab".repeat(32)), [7; 16]).to_string();
        let read = |text: &str| text.parse::<Token>().unwrap_err();
        assert_eq!(read("hello"), BadToken::NotAToken);
        assert_eq!(read(""), BadToken::NotAToken);
        assert_eq!(read(&good.replace("covey1", "covey2")), BadToken::Newer("covey2".into()));
        assert_eq!(read(&good[..40]), BadToken::Damaged("fingerprint", 64));
        assert_eq!(read(&good[..good.len() - 1]), BadToken::Damaged("secret", 32));
        assert_eq!(read(&format!("{good}.x")), BadToken::Damaged("secret", 32));
    }
}
