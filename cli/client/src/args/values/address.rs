//! Network addresses in arguments and configuration files.

use std::{
    net::{Ipv6Addr, SocketAddr},
    str::FromStr,
};

/// `HOST:PORT` of another node. The host is a name or an IP address, IPv6 in brackets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{host}:{port}")]
pub struct HostPort {
    host: String,
    port: u16,
}

impl FromStr for HostPort {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let form = |why: &str| format!("`{text}` {why}: use the form HOST:PORT, for example n1:7411");
        let (host, port) = text.rsplit_once(':').ok_or_else(|| form("has no port"))?;
        if text.parse::<Ipv6Addr>().is_ok() {
            return Err(format!("`{text}` has no port: write an IPv6 address as [{text}]:7411"));
        }
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let good = match bare {
            Some(address) => address.parse::<Ipv6Addr>().is_ok(),
            None => is_host_name(host),
        };
        if !good {
            return Err(form("has no valid host"));
        }
        match port.parse() {
            Ok(0) | Err(_) => Err(form("has no port between 1 and 65535")),
            Ok(port) => Ok(HostPort { host: host.to_owned(), port }),
        }
    }
}

/// Whether `text` has the characters of a host name or IPv4 address. It is not resolved.
pub(super) fn is_host_name(text: &str) -> bool {
    let label = |label: &str| {
        !label.is_empty() && label.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'))
    };
    text.len() <= 253 && text.strip_suffix('.').unwrap_or(text).split('.').all(label)
}

/// Parses an `IP:PORT` to listen on. Port 0 selects a free port.
pub fn parse_listen(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| {
        format!(
            "`{text}` does not have the form IP:PORT, for example 0.0.0.0:7411 (all addresses) or [::]:7411 (also IPv6)"
        )
    })
}

/// Parses the `IP:PORT` at which other nodes reach this one.
pub fn parse_advertise(text: &str) -> Result<SocketAddr, String> {
    let form = |why: &str| {
        format!(
            "`{text}` {why}: give the address at which other nodes reach this one as IP:PORT, for example 10.0.0.1:7411"
        )
    };
    let addr: SocketAddr = text.parse().map_err(|_| form("is not an address"))?;
    if addr.ip().is_unspecified() || addr.ip().is_multicast() {
        return Err(form("is not the address of a single machine"));
    }
    if addr.port() == 0 {
        return Err(form("has no port"));
    }
    Ok(addr)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_host_is_a_name_or_an_address() {
        for good in ["n1:7411", "n1.example.org:1", "10.0.0.1:65535", "[::1]:7411", "host_a.:7"] {
            assert_eq!(good.parse::<HostPort>().unwrap().to_string(), good);
        }
        let said = |text: &str, wanted: &str| {
            let why = text.parse::<HostPort>().unwrap_err();
            assert!(why.contains(wanted), "{text}: {why}");
        };
        said("n1", "`n1` has no port: use the form HOST:PORT");
        said("", "has no port");
        said("n1:", "no port between 1 and 65535");
        said("n1:0", "no port between 1 and 65535");
        said("n1:70000", "no port between 1 and 65535");
        said(":7411", "has no valid host");
        said("n 1:7411", "has no valid host");
        said("http://n1:7411", "has no valid host");
        said("[n1]:7411", "has no valid host");
        said("fe80::1", "[fe80::1]:7411");
        said("n1..x:1", "has no valid host");
    }

    #[test]
    fn an_unspecified_address_can_be_listened_on_but_not_advertised() {
        assert!(parse_listen("0.0.0.0:0").is_ok() && parse_listen("[::]:7411").is_ok());
        assert!(parse_listen("n1:7411").unwrap_err().contains("the form IP:PORT"));
        assert!(parse_listen("7411").unwrap_err().contains("0.0.0.0:7411"));
        assert_eq!(parse_advertise("10.0.0.1:7411").unwrap().to_string(), "10.0.0.1:7411");
        for text in ["0.0.0.0:7411", "[::]:7411", "224.0.0.1:7411"] {
            assert!(
                parse_advertise(text).unwrap_err().contains("not the address of a single machine"),
                "{text}"
            );
        }
        assert!(parse_advertise("10.0.0.1:0").unwrap_err().contains("has no port"));
        assert!(parse_advertise("10.0.0.1").unwrap_err().contains("is not an address"));
    }
}
