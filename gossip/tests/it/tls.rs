//! TLS handshakes in memory: which succeed, and the errors of the others.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};
use wire::AuthorityKey;

use crate::cell::Cell;
use gossip::tls::{self, Authority, Credentials, Key, NODE_CERTIFICATE_LIFETIME, Subject, TlsError};
use rustls::{
    ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection, pki_types::ServerName,
};

/// Exchanges data until both sides are done. Returns the error of the side that refused, and the certificate that the
/// server received.
fn handshake(client: ClientConfig, server: ServerConfig, name: &str) -> std::io::Result<bool> {
    let name = ServerName::try_from(name.to_string()).unwrap();
    let mut client = Connection::from(ClientConnection::new(Arc::new(client), name).unwrap());
    let mut server = Connection::from(ServerConnection::new(Arc::new(server)).unwrap());
    for _ in 0..10 {
        for who in ["server", "client"] {
            let (from, to) =
                if who == "server" { (&mut client, &mut server) } else { (&mut server, &mut client) };
            let mut bytes = Vec::new();
            while from.wants_write() {
                from.write_tls(&mut bytes).unwrap();
            }
            let mut rest = bytes.as_slice();
            while !rest.is_empty() {
                to.read_tls(&mut rest).unwrap();
                to.process_new_packets().map_err(|error| std::io::Error::other(format!("{who}: {error}")))?;
            }
        }
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    Ok(server.peer_certificates().is_some())
}

fn node_at(cell: &Cell, name: &str, now: SystemTime) -> Credentials {
    cell.credentials(&Key::generate().unwrap(), name, now)
}

fn by_id(to: &Credentials) -> String {
    Subject::server_name(to.subject.node, &to.cell)
}

#[test]
fn members_know_each_other() {
    let cell = Cell::new("covey");
    let a = cell.node("n1");
    let b = cell.node("n2");
    assert_eq!(a.subject.name, "n1");
    assert!(handshake(a.client_config().unwrap(), b.server_config().unwrap(), &by_id(&b)).unwrap());
    assert!(
        handshake(a.client_config().unwrap(), b.server_config().unwrap(), &tls::any_server_name(&cell.id()))
            .unwrap()
    );
}

#[test]
fn another_node_is_not_taken_for_the_wanted_one() {
    let cell = Cell::new("covey");
    let a = cell.node("n1");
    let b = cell.node("n2");
    let c = cell.node("n3");
    let error = handshake(a.client_config().unwrap(), b.server_config().unwrap(), &by_id(&c))
        .unwrap_err()
        .to_string();
    assert!(error.starts_with("client: "), "{error}");
    assert!(
        error.contains(&b.subject.node.to_string()) && error.contains(&c.subject.node.to_string()),
        "{error}"
    );
}

#[test]
fn another_cell_is_refused_by_both() {
    let ours = Cell::new("covey");
    let theirs = Cell::new("covey");
    let a = ours.node("n1");
    let b = theirs.node("n2");
    let error = handshake(a.client_config().unwrap(), b.server_config().unwrap(), &by_id(&b))
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with("client: ") && error.contains("Unknown") || error.contains("BadSignature"),
        "{error}"
    );
    // The client does not verify, so the server must.
    let blind = forger(&theirs, &ours);
    let error = handshake(blind, a.server_config().unwrap(), &by_id(&a)).unwrap_err().to_string();
    assert!(error.starts_with("server: "), "{error}");
}

/// A client with a certificate from `own` that trusts `trusted`.
fn forger(own: &Cell, trusted: &Cell) -> ClientConfig {
    let mut config = own.node("n1").client_config().unwrap();
    config.dangerous().set_certificate_verifier(Arc::new(tls::Servers::pinned(trusted.id())));
    config
}

#[test]
fn expired_and_not_yet_good_certificates_are_named() {
    let cell = Cell::new("covey");
    let now = SystemTime::now();
    let good = cell.node("n1");
    let old = node_at(&cell, "n2", now - NODE_CERTIFICATE_LIFETIME - Duration::from_secs(60));
    let early = node_at(&cell, "n3", now + Duration::from_secs(2 * 3600));
    for (bad, word) in [(&old, "expired"), (&early, "not valid yet")] {
        let error = handshake(good.client_config().unwrap(), bad.server_config().unwrap(), &by_id(bad))
            .unwrap_err()
            .to_string();
        assert!(error.starts_with("client: ") && error.contains(word), "{error}");
        let error = handshake(bad.client_config().unwrap(), good.server_config().unwrap(), &by_id(&good))
            .unwrap_err()
            .to_string();
        assert!(error.starts_with("server: ") && error.contains(word), "{error}");
    }
}

#[test]
fn clocks_an_hour_apart_do_not_matter() {
    let cell = Cell::new("covey");
    let now = SystemTime::now();
    let hour = Duration::from_secs(3600);
    let good = cell.node("n1");
    // Issued by a clock that is an hour ahead, and checked shortly before renewal by a clock that is an hour ahead.
    for made in
        [now + hour, now - hour, now - NODE_CERTIFICATE_LIFETIME / 2 - NODE_CERTIFICATE_LIFETIME / 10 - hour]
    {
        let other = node_at(&cell, "n2", made);
        assert!(
            handshake(good.client_config().unwrap(), other.server_config().unwrap(), &by_id(&other)).unwrap()
        );
        assert!(
            handshake(other.client_config().unwrap(), good.server_config().unwrap(), &by_id(&good)).unwrap()
        );
    }
}

#[test]
fn a_certificate_is_renewed_long_before_it_expires() {
    let cell = Cell::new("covey");
    let now = SystemTime::now();
    let days = |n: u64| Duration::from_secs(n * 24 * 3600);
    let mut times = std::collections::BTreeSet::new();
    for _ in 0..8 {
        let node = node_at(&cell, "n1", now);
        let (from, until) = node.validity().unwrap();
        assert!(
            from < now - Duration::from_secs(3600)
                && until > now + NODE_CERTIFICATE_LIFETIME - Duration::from_secs(2)
        );
        let at = node.renew_at().unwrap();
        assert!(at > now + days(3) && at < now + days(5), "{:?}", at.duration_since(now));
        times.insert(at);
    }
    assert!(times.len() > 4, "all at once: {times:?}");
}

#[test]
fn a_stranger_pins_the_authority() {
    let cell = Cell::new("covey");
    let other = Cell::new("covey");
    let member = cell.node("n1");
    let any = tls::any_server_name(&cell.id());
    assert!(
        !handshake(tls::join_config(&cell.id()).unwrap(), member.server_config().unwrap(), &any).unwrap()
    );
    let error = handshake(tls::join_config(&other.id()).unwrap(), member.server_config().unwrap(), &any)
        .unwrap_err()
        .to_string();
    assert!(error.starts_with("client: ") && error.contains("belongs to another cell"), "{error}");
}

#[test]
fn no_common_protocol_no_connection() {
    let cell = Cell::new("covey");
    let a = cell.node("n1");
    let b = cell.node("n2");
    let mut client = a.client_config().unwrap();
    client.alpn_protocols = vec![b"h3".to_vec()];
    let error = handshake(client, b.server_config().unwrap(), &by_id(&b)).unwrap_err().to_string();
    assert!(error.contains("protocol"), "{error}");
}

#[test]
fn an_authority_must_be_whole() {
    let one = Key::generate().unwrap();
    let cell = Cell::new("covey");
    let held = AuthorityKey { version: 1, key: one.pem(), certificate: cell.certificate.clone() };
    let opened = |name: &str| Authority::open(&held, name).map(|_| ());
    assert!(matches!(opened("covey"), Err(TlsError::OtherAuthority)));
    let key = Key::generate().unwrap();
    let certificate = cell.authority.issue(key.public(), "n1", SystemTime::now()).unwrap();
    let other = Cell::new("covey");
    let mixed = Credentials::new(&key.pem(), &certificate, &other.certificate);
    assert!(matches!(mixed, Err(TlsError::Subject(tls::BadSubject::OtherCell(_)))), "{mixed:?}");
}
