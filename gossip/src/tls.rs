//! Authentication: TLS 1.3 (ring) with certificates of the cell's own authority, or with a token for clients that have
//! no certificate yet.

mod authority;
mod key;
mod principal;
mod recovery;
mod removal;
mod subject;
mod verify;

use std::{sync::Arc, time::SystemTime};

use placement::ids::CellId;
use ring::hmac;
use rustls::{
    ClientConfig, ServerConfig,
    client::Resumption,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject},
    server::{ClientHello, NoServerSessionStorage, ResolvesServerCert},
    sign::CertifiedKey,
    version::TLS13,
};
use wire::BadPublicKey;

pub use authority::{Authority, NODE_CERTIFICATE_LIFETIME, PRINCIPAL_CERTIFICATE_LIFETIME};
pub use key::{Binding, Key, Verify};
pub use principal::ClientCredentials;
pub use recovery::is_recovered;
pub use subject::{BadSubject, CertificateIdentity, Subject, any_server_name};
pub(crate) use subject::{is_of_worker, key_of};
pub(crate) use verify::Clients;
pub use verify::{Servers, validity};

/// ALPN protocol between members of the cell, which both have certificates.
pub const ALPN: &[u8] = wire::PROTOCOL.as_bytes();
/// ALPN protocol for clients with a token and no certificate. They may only join. It is the same in all major versions,
/// so that a member can tell a client of another version why it is refused.
pub(crate) const ALPN_JOIN: &[u8] = b"covey-join/1";

/// A key or certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("{what} cannot be read: {source}")]
    Pem { what: &'static str, source: rustls::pki_types::pem::Error },
    #[error("{what} cannot be made: {source}")]
    Make { what: &'static str, source: rcgen::Error },
    #[error(transparent)]
    PublicKey(#[from] BadPublicKey),
    #[error("the authority's certificate is not of its key, or of a cell of another name")]
    OtherAuthority,
    #[error(transparent)]
    Subject(#[from] BadSubject),
    #[error("TLS refuses {what}: {source}")]
    Tls { what: &'static str, source: rustls::Error },
}

/// The credentials of a node: its certificate, the authority's certificate, and the private key.
#[derive(Debug)]
pub struct Credentials {
    pub subject: Subject,
    pub cell: CellId,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    /// During a rotation: those of the other authority.
    other: Option<Box<Credentials>>,
}

impl Credentials {
    /// Whether the certificate is that of a worker.
    pub fn is_of_worker(&self) -> bool {
        self.chain.first().is_some_and(is_of_worker)
    }

    /// From the node's key (PKCS#8), its certificate and the authority's certificate, all PEM. Whether the certificate
    /// has expired is not checked here; the peers do that.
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

    /// Also accepts clients of a second authority, and shows them its certificate (PROTOCOL 291).
    pub fn with_other(self, other: Credentials) -> Credentials {
        Credentials { other: Some(Box::new(other)), ..self }
    }

    /// Checks that the authority has signed the certificate, and that it is valid now.
    pub fn check(&self) -> Result<(), TlsError> {
        let identified = self.verifier()?.identify(&self.chain[0], UnixTime::now());
        identified.map(drop).map_err(|source| TlsError::Tls { what: "the new certificate", source })
    }

    /// These, and those of the other authority.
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
        let mut config = ServerConfig::builder_with_provider(provider)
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

    /// When to renew the certificate: after half of its lifetime. Spread over up to a tenth of it, so that nodes which
    /// joined together do not renew together forever.
    pub fn renew_at(&self) -> Result<SystemTime, TlsError> {
        let (from, until) = self.validity()?;
        let life = until.duration_since(from).unwrap_or_default();
        let apart = u32::try_from(self.subject.node.0 % 1000).unwrap_or(0);
        Ok(from + life / 2 + (life / 10_000) * apart)
    }

    /// Derives a secret for one purpose. It is the same after a restart.
    pub(crate) fn derived(&self, purpose: &str) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, self.key.secret_der()), purpose.as_bytes())
    }

    fn authority(&self) -> &CertificateDer<'static> {
        &self.chain[1]
    }
}

/// A node's certificates, each with the end of the server names that clients of its authority use. All others get the first.
#[derive(Debug)]
struct ByServerName(Vec<(String, Arc<CertifiedKey>)>);

impl ResolvesServerCert for ByServerName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().unwrap_or_default();
        let wanted = self.0.iter().find(|(suffix, _)| name.ends_with(suffix.as_str()));
        wanted.or(self.0.first()).map(|(_, key)| key.clone())
    }
}

/// The configuration for connecting to members, with a certificate and that of its authority (`chain`).
fn member_config(
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
    cell: &CellId,
) -> Result<ClientConfig, TlsError> {
    let authority = chain.last().ok_or(BadSubject::NoAuthority)?;
    client_config(Arc::new(Servers::of(authority, cell)?), Some((chain.to_vec(), key.clone_key())))
}

/// The configuration for a client with only a token: the server must show an authority with this fingerprint, and a
/// certificate issued by it.
pub fn join_config(cell: &CellId) -> Result<ClientConfig, TlsError> {
    client_config(Arc::new(Servers::pinned(cell.clone())), None)
}

/// Without an `own` chain and key, the client can only join.
pub(crate) fn client_config(
    verifier: Arc<Servers>,
    own: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
) -> Result<ClientConfig, TlsError> {
    let (what, protocol) = if own.is_some() { ("the own certificate", ALPN) } else { ("to join", ALPN_JOIN) };
    let tls = |source| TlsError::Tls { what, source };
    let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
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

/// Passed explicitly. The process's default panics if a dependency adds a second provider.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
