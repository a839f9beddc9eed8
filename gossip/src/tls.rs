//! Authentication: TLS 1.3 (ring) with certificates of the cell's own authority, or with a token for clients that have
//! no certificate yet.

mod authority;
mod clock;
mod key;
mod principal;
mod recovery;
mod removal;
mod subject;
mod verify;

use std::{sync::Arc, time::SystemTime};

use model::ids::CellId;
use ring::hmac;
use rustls::{
    ClientConfig, ServerConfig,
    client::Resumption,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{ClientHello, NoServerSessionStorage, ResolvesServerCert},
    sign::CertifiedKey,
    version::TLS13,
};
use wire::BadPublicKey;

pub use authority::{Authority, NODE_CERTIFICATE_LIFETIME, PRINCIPAL_CERTIFICATE_LIFETIME};
pub use clock::use_clock;
pub(crate) use clock::{now, unix_now};
pub use key::{Binding, Key, Verify};
pub use principal::ClientCredentials;
pub use recovery::is_recovered;
pub use subject::{BadSubject, CertificateIdentity, Subject, any_server_name};
pub(crate) use subject::{is_of_worker, key_of};
pub(crate) use verify::Clients;
pub use verify::{Servers, validity};

/// ALPN protocol for connections on which both sides have a certificate of the cell.
pub const ALPN: &[u8] = api::PROTOCOL.as_bytes();
/// ALPN protocol for clients with a token and no certificate. They may only join. It is the same in all major versions,
/// so that a member can tell a client of another version why it is refused.
pub(crate) const ALPN_JOIN: &[u8] = b"covey-join/1";

/// A key or certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("{what} cannot be read: {source}")]
    Pem { what: &'static str, source: rustls::pki_types::pem::Error },
    #[error("cannot create {what}: {source}")]
    Make { what: &'static str, source: rcgen::Error },
    #[error(transparent)]
    PublicKey(#[from] BadPublicKey),
    #[error("the authority's certificate does not match its key or the cell's name")]
    OtherAuthority,
    #[error(transparent)]
    Subject(#[from] BadSubject),
    #[error("TLS rejected {what}: {source}")]
    Tls { what: &'static str, source: rustls::Error },
}

/// The credentials of a node: its certificate, the authority's certificate, and the private key.
#[derive(Debug)]
pub struct Credentials {
    pub subject: Subject,
    pub cell: CellId,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    /// The credentials issued by the other authority, during a rotation.
    other: Option<Box<Credentials>>,
}

impl Credentials {
    /// Whether the certificate was issued to a worker.
    pub fn is_of_worker(&self) -> bool {
        self.chain.first().is_some_and(is_of_worker)
    }

    /// Parses the node's key (PKCS#8), its certificate and the authority's certificate, all in PEM. Checking
    /// for expiry is left to the peers.
    pub fn new(key: &str, certificate: &str, authority: &str) -> Result<Credentials, TlsError> {
        let owner = Key::from_pem(key)?.node();
        let key = from_pem(key, "the node's key")?;
        let certificate = from_pem(certificate, "the node's certificate")?;
        let authority = from_pem(authority, "the authority's certificate")?;
        let cell = subject::cell_of(&authority)?;
        let subject = Subject::read(&certificate, &cell)?;
        if subject.node != owner {
            return Err(BadSubject::OtherKey(subject.node, owner).into());
        }
        Ok(Credentials { subject, cell, chain: vec![certificate, authority], key, other: None })
    }

    /// Adds credentials from a second authority. During a rotation, a node accepts clients of both
    /// authorities and presents the matching certificate to each (PROTOCOL rotation-stages).
    pub fn with_other(self, other: Credentials) -> Credentials {
        Credentials { other: Some(Box::new(other)), ..self }
    }

    /// Checks that the authority has signed the certificate, and that it is valid now.
    pub fn check(&self) -> Result<(), TlsError> {
        let identified = self.verifier()?.identify(&self.chain[0], unix_now());
        identified.map(drop).map_err(|source| TlsError::Tls { what: "the new certificate", source })
    }

    /// Iterates over these credentials and, during a rotation, the ones from the other authority.
    fn all(&self) -> impl Iterator<Item = &Credentials> {
        [self].into_iter().chain(self.other.as_deref())
    }

    pub(crate) fn verifier(&self) -> Result<Arc<Clients>, TlsError> {
        Clients::of(self.all().map(|it| (&it.cell, it.authority())), &provider()).map(Arc::new)
    }

    /// The configuration for incoming connections. A client without a certificate passes the handshake, and the
    /// transport must limit it to `ALPN_JOIN`.
    pub fn server_config(&self) -> Result<ServerConfig, TlsError> {
        let tls = |source| TlsError::Tls { what: "this node's certificate", source };
        let provider = provider();
        let certified = |it: &Credentials| {
            let key = CertifiedKey::from_der(it.chain.clone(), it.key.clone_key(), &provider);
            key.map(|key| (subject::suffix(&it.cell), Arc::new(key)))
        };
        let certificates = self.all().map(certified).collect::<Result<_, _>>().map_err(tls)?;
        let mut config = ServerConfig::builder_with_details(provider, Arc::new(clock::CertificateClock))
            .with_protocol_versions(&[&TLS13])
            .map_err(tls)?
            .with_client_cert_verifier(self.verifier()?)
            .with_cert_resolver(Arc::new(ByServerName(certificates)));
        config.alpn_protocols = vec![ALPN.to_vec(), ALPN_JOIN.to_vec()];
        // A resumed session would outlive its certificates, and resumption saves only a third of a millisecond.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    /// The configuration for connecting to other members, by `Subject::server_name` or `any_server_name`.
    pub fn client_config(&self) -> Result<ClientConfig, TlsError> {
        member_config(&self.chain, &self.key, &self.cell)
    }

    /// The time range in which other members accept the certificate.
    pub fn validity(&self) -> Result<(SystemTime, SystemTime), TlsError> {
        validity(&self.chain[0], self.authority())
    }

    /// Returns when to renew the certificate: halfway through its lifetime, plus a per-node jitter of up to a
    /// tenth of the lifetime. The jitter keeps nodes that joined together from always renewing together.
    pub fn renew_at(&self) -> Result<SystemTime, TlsError> {
        let (from, until) = self.validity()?;
        let life = until.duration_since(from).unwrap_or_default();
        let apart = u32::try_from(self.subject.node.0 % 1000).unwrap_or(0);
        Ok(from + life / 2 + (life / 10_000) * apart)
    }

    /// Derives a secret for one purpose from the node's key. The secret is stable across restarts.
    pub(crate) fn derive_secret(&self, purpose: &str) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, self.key.secret_der()), purpose.as_bytes())
    }

    fn authority(&self) -> &CertificateDer<'static> {
        &self.chain[1]
    }
}

/// Selects a node's certificate by server name. Each certificate is paired with the name suffix that clients
/// of its authority use, and the first certificate is the default.
#[derive(Debug)]
struct ByServerName(Vec<(String, Arc<CertifiedKey>)>);

impl ResolvesServerCert for ByServerName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().unwrap_or_default();
        let wanted = self.0.iter().find(|(suffix, _)| name.ends_with(suffix.as_str()));
        wanted.or(self.0.first()).map(|(_, key)| key.clone())
    }
}

/// Builds the configuration for connecting to members. `chain` holds the client's certificate, followed by
/// the authority's.
fn member_config(
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
    cell: &CellId,
) -> Result<ClientConfig, TlsError> {
    let authority = chain.last().ok_or(BadSubject::NoAuthority)?;
    client_config(Arc::new(Servers::of(authority, cell)?), Some((chain.to_vec(), key.clone_key())))
}

/// Builds the configuration for a client that only has a token. The server must present an authority with
/// this fingerprint, and a certificate issued by that authority.
pub fn join_config(cell: &CellId) -> Result<ClientConfig, TlsError> {
    client_config(Arc::new(Servers::pinned(cell.clone())), None)
}

/// Builds a client configuration. Without its `own` certificate chain and key, the client can only join.
pub(crate) fn client_config(
    verifier: Arc<Servers>,
    own: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
) -> Result<ClientConfig, TlsError> {
    let (what, protocol) =
        if own.is_some() { ("the client certificate", ALPN) } else { ("to join", ALPN_JOIN) };
    let tls = |source| TlsError::Tls { what, source };
    let builder = ClientConfig::builder_with_details(provider(), Arc::new(clock::CertificateClock))
        .with_protocol_versions(&[&TLS13]);
    let builder = builder.map_err(tls)?.dangerous().with_custom_certificate_verifier(verifier);
    let mut config = match own {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key).map_err(tls)?,
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![protocol.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(config)
}

fn from_pem<T: PemObject>(pem: &str, what: &'static str) -> Result<T, TlsError> {
    T::from_pem_slice(pem.as_bytes()).map_err(|source| TlsError::Pem { what, source })
}

/// Returns the crypto provider. It is always passed explicitly, because using the process default panics if a
/// dependency enables a second provider.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
