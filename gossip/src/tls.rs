//! Authentication: TLS 1.3 (ring) with certificates of the cell's own authority, or with a token for clients that have
//! no certificate yet.

mod key;
mod subject;
mod verify;

use std::{
    sync::{Arc, OnceLock},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use ledger::{Ledger, RecoveryProof};
use model::ids::{CellId, NodeId, Principal};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm,
};
use ring::hmac;
use rustls::{
    ClientConfig, ServerConfig,
    client::Resumption,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject},
    server::{ClientHello, NoServerSessionStorage, ResolvesServerCert},
    sign::CertifiedKey,
    time_provider::TimeProvider,
    version::TLS13,
};
use wire::{AuthorityKey, BadPublicKey, PublicKey};

pub use key::{Binding, Key, Verify};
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
        let mut config = ServerConfig::builder_with_details(provider, Arc::new(CertificateClock))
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
    let builder = ClientConfig::builder_with_details(provider(), Arc::new(CertificateClock))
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
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but it needs no further C library")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

// Proof that a cell was recovered: a signature by the node that performed the recovery (PROTOCOL give-way).
//
// A node that was offline does not know the nodes that have joined since. Their certificates do not prove
// membership, because any former voter can issue one. It does know the node that recovered the cell, though,
// and nobody else has that node's key.

/// Builds the message to sign. It begins with its purpose, so that no other signature by the node can be
/// passed off as a proof.
fn message(ledger: &Ledger, number: u64) -> Vec<u8> {
    let cell = ledger.cell.as_ref().map_or("", |cell| cell.id.0.as_str());
    format!("covey: this node has recovered the cell\0{cell}\0{number}").into_bytes()
}

impl Key {
    /// Signs a statement that this node starts generation `number` of the ledger's cell.
    pub fn prove_recovery(&self, ledger: &Ledger, number: u64) -> Result<RecoveryProof, TlsError> {
        let signature = self.sign(&message(ledger, number))?;
        Ok(RecoveryProof { number, public_key: self.public().to_string(), signature })
    }
}

/// Whether one of the proofs shows that a full node of this ledger has begun a newer generation.
pub fn is_recovered(ledger: &Ledger, proofs: &[RecoveryProof]) -> bool {
    // Verify at most one signature, no matter how many an untrusted peer sends.
    let newer = proofs.iter().filter(|proof| proof.number > ledger.cell_generation().number);
    newer
        .filter_map(|proof| Some((proof, proof.public_key.parse::<PublicKey>().ok()?)))
        .find(|(_, key)| ledger.roster.get(&key.node()).is_some_and(|member| member.worker.is_none()))
        .is_some_and(|(proof, key)| key.has_signed(&message(ledger, proof.number), &proof.signature))
}

// The time by which certificates are checked: the cell's time in an agent, and the machine's clock in a client.

static CLOCK: OnceLock<fn() -> SystemTime> = OnceLock::new();

/// Makes this process check certificates and joining nodes by `clock`. Later calls have no effect.
pub fn use_clock(clock: fn() -> SystemTime) {
    CLOCK.get_or_init(|| clock);
}

pub(crate) fn now() -> SystemTime {
    CLOCK.get().map_or_else(SystemTime::now, |clock| clock())
}

pub(crate) fn unix_now() -> UnixTime {
    UnixTime::since_unix_epoch(now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

#[derive(Debug)]
struct CertificateClock;

impl TimeProvider for CertificateClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(unix_now())
    }
}

// The credentials of a principal: a user or an admin who logged in.

/// A principal's certificate, the authority's certificate, and the private key.
#[derive(Debug)]
pub struct ClientCredentials {
    pub principal: Principal,
    pub cell: CellId,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl ClientCredentials {
    /// Parses the PEM certificates from `wire::join::NewPrincipal` and the matching private key (PKCS#8).
    pub fn new(key: &str, certificate: &str, authority: &str) -> Result<ClientCredentials, TlsError> {
        let key = from_pem(key, "the key")?;
        let certificate = from_pem(certificate, "the certificate")?;
        let authority = from_pem(authority, "the authority's certificate")?;
        let cell = subject::cell_of(&authority)?;
        match CertificateIdentity::read(&certificate, &cell)? {
            CertificateIdentity::Principal(principal) => {
                Ok(ClientCredentials { principal, cell, chain: vec![certificate, authority], key })
            }
            CertificateIdentity::Node(_) => Err(BadSubject::NotOfCell(cell.0).into()),
        }
    }

    /// Returns when the certificate expires and the user must log in again.
    pub fn expires_at(&self) -> Result<SystemTime, TlsError> {
        validity(&self.chain[0], &self.chain[1]).map(|(_, until)| until)
    }

    /// The configuration for connecting to members, by `any_server_name`.
    pub fn client_config(&self) -> Result<ClientConfig, TlsError> {
        member_config(&self.chain, &self.key, &self.cell)
    }
}

// The cell's certificate authority. It issues short-lived certificates to members and principals.

/// Lifetime of a node's certificate. Any voter renews it, long before it expires.
pub const NODE_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);
/// Lifetime of a principal's certificate, after which the user must log in again. Their rights are checked
/// against the ledger on every request.
pub const PRINCIPAL_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3600);
/// Clocks differ, so certificates are valid from an hour before they were issued, plus a minute for rounding.
const BACKDATED: Duration = Duration::from_secs(3600 + 60);

/// The authority with its private key. Only voters have it.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The issuer's key, in the form used to sign things other than certificates.
    key: Key,
    cell: CellId,
    certificate: String,
}

impl Authority {
    /// Creates the key and certificate of a new cell's authority.
    pub fn create(cell_name: &str) -> Result<AuthorityKey, TlsError> {
        let make = |source| TlsError::Make { what: "an authority", source };
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(make)?;
        let certificate = params(cell_name).self_signed(&key).map_err(make)?.pem();
        Ok(AuthorityKey { version: 1, key: key.serialize_pem(), certificate })
    }

    /// Loads an authority in order to issue certificates. The cell's name is needed because it is part of the
    /// authority's certificate.
    ///
    /// # Errors
    /// Fails if the certificate does not match the key or the cell's name.
    pub fn open(held: &AuthorityKey, cell_name: &str) -> Result<Authority, TlsError> {
        let AuthorityKey { key, certificate, .. } = held;
        let what = "the authority's key";
        let signing = Key::from_pem(key)?;
        let key = KeyPair::from_pem(key).map_err(|source| TlsError::Make { what, source })?;
        let der = from_pem(certificate, "the authority's certificate")?;
        let cell = subject::cell_of(&der)?;
        let parsed = webpki::EndEntityCert::try_from(&der).map_err(|_| TlsError::OtherAuthority)?;
        // Issued certificates contain exactly this issuer name.
        let params = params(cell_name);
        let again = params.self_signed(&key).map_err(|source| TlsError::Make { what, source })?;
        let again = webpki::EndEntityCert::try_from(again.der()).map_err(|_| TlsError::OtherAuthority)?;
        if subject::fingerprint(key.public_key_raw()) != cell || again.subject() != parsed.subject() {
            return Err(TlsError::OtherAuthority);
        }
        let issuer = Issuer::new(params, key);
        Ok(Authority { issuer, key: signing, cell, certificate: certificate.clone() })
    }

    /// The authority's certificate (PEM), which members trust.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// The cell's id.
    pub fn cell(&self) -> &CellId {
        &self.cell
    }

    /// Issues a certificate (PEM) for the node with this public key, valid from an hour before `now` until
    /// `NODE_CERTIFICATE_LIFETIME` after it. The node's id is derived from the key. The ledger must have checked that
    /// the name is free.
    pub fn issue(&self, public_key: &PublicKey, name: &str, now: SystemTime) -> Result<String, TlsError> {
        let names = Subject { node: public_key.node(), name: name.to_string() }.dns_names(&self.cell);
        let uses = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(public_key, name, names, uses, now, NODE_CERTIFICATE_LIFETIME)
    }

    /// Like [`Authority::issue`], but marks the node as a worker, so that clients and joining nodes know its
    /// role before they send anything.
    pub fn issue_worker(
        &self,
        public_key: &PublicKey,
        name: &str,
        now: SystemTime,
    ) -> Result<String, TlsError> {
        let mut names = Subject { node: public_key.node(), name: name.to_string() }.dns_names(&self.cell);
        names.push(subject::WORKER_NAME.into());
        let uses = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(public_key, name, names, uses, now, NODE_CERTIFICATE_LIFETIME)
    }

    /// Issues a certificate (PEM) for the holder of this key, who logged in as `principal`. Valid for
    /// `PRINCIPAL_CERTIFICATE_LIFETIME`. It contains no rights; the ledger checks those for every request.
    pub fn issue_principal(
        &self,
        public_key: &PublicKey,
        principal: &Principal,
        now: SystemTime,
    ) -> Result<String, TlsError> {
        let name = subject::principal_name(principal, &self.cell)?;
        let uses = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(public_key, &principal.0, vec![name], uses, now, PRINCIPAL_CERTIFICATE_LIFETIME)
    }

    fn sign(
        &self,
        public_key: &PublicKey,
        common_name: &str,
        names: Vec<String>,
        uses: Vec<ExtendedKeyUsagePurpose>,
        now: SystemTime,
        lifetime: Duration,
    ) -> Result<String, TlsError> {
        let make = |source| TlsError::Make { what: "a certificate", source };
        let mut params = CertificateParams::new(names).map_err(make)?;
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = uses;
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        let epoch = rcgen::date_time_ymd(1970, 1, 1);
        params.not_before = epoch + now.saturating_sub(BACKDATED);
        params.not_after = epoch + now.saturating_add(lifetime);
        Ok(params.signed_by(&RawKey(public_key.as_bytes()), &self.issuer).map_err(make)?.pem())
    }
}

/// The parameters of the authority's own certificate.
fn params(cell_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, format!("covey cell {cell_name}"));
    params
}

/// A public key without its private key.
struct RawKey<'a>(&'a [u8]);

impl PublicKeyData for RawKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

// Proof that a node was removed from its cell: a signature of the cell's authority.
//
// A removed node stops all its tasks, so it must not trust the claim of a single member. Only voters have the
// authority's key. The signature covers the cell and the node, so members that forward it can neither create nor
// change it.

/// Prefix of the signed message, so that no other signature of the authority can be used as a proof. (Certificates
/// begin with the byte 0x30.)
const REMOVED: &str = "covey: this node was removed from the cell";

fn removal_message(cell: &str, node: NodeId) -> Vec<u8> {
    format!("{REMOVED}\0{cell}\0{node}").into_bytes()
}

impl Authority {
    /// Signs the removal of `node`, in hex. The caller must have checked the ledger.
    pub fn prove_removal(&self, node: NodeId) -> Result<String, TlsError> {
        self.key.sign(&removal_message(&self.cell.0, node))
    }
}

impl Credentials {
    /// Whether `proof` is valid for the removal of the node with these credentials.
    pub fn is_removal(&self, proof: &str) -> bool {
        self.all().any(|it| {
            let signed = removal_message(&it.cell.0, it.subject.node);
            key_of(it.authority()).is_some_and(|authority| authority.has_signed(&signed, proof))
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ledger::{Command, Entry};
    use model::ids::CellId;

    use super::*;

    fn ledger(id: &str, member: &Key) -> Ledger {
        let mut ledger = Ledger::at_newest_level();
        let create = Command::CreateCell { cell: CellId(id.into()), name: "lab".into(), generation: 1 };
        ledger.apply(1, &Entry::new(None, 0, create));
        ledger.apply(2, &Entry::new(None, 0, Command::Admit { node: member.node(), name: "n1".into() }));
        ledger
    }

    #[test]
    fn only_a_member_proves_a_newer_generation() {
        let member = Key::generate().unwrap();
        let stranger = Key::generate().unwrap();
        let old = ledger("a", &member);
        let [real, foreign] = [&member, &stranger].map(|key| key.prove_recovery(&old, 2).unwrap());
        let shows =
            |ledger: &Ledger, proof: &RecoveryProof| is_recovered(ledger, std::slice::from_ref(proof));
        assert!(shows(&old, &real) && is_recovered(&old, &[foreign.clone(), real.clone()]));
        assert!(!shows(&old, &foreign) && !is_recovered(&old, &[]));
        assert!(!shows(&old, &RecoveryProof { public_key: real.public_key.clone(), ..foreign }), "forged");
        assert!(!shows(&old, &RecoveryProof { number: 9, ..real.clone() }), "for another number");
        assert!(!shows(&ledger("b", &member), &real), "for another cell");
        let new = old.recovered(&old, 2, member.node(), &Default::default(), 0);
        assert!(!shows(&new, &real), "used against the recovered cell");
        let mut without = old.clone();
        without.roster.remove(&member.node());
        assert!(!shows(&without, &real), "by a node that was removed");
    }
}

#[cfg(test)]
mod removal_tests {
    #![allow(clippy::unwrap_used)]
    use std::time::SystemTime;

    use super::*;
    use crate::tls::Key;

    #[test]
    fn only_the_own_authority_proves_the_removal_of_a_node() {
        let made = Authority::create("lab").unwrap();
        let authority = Authority::open(&made, "lab").unwrap();
        let credentials = |key: &Key| {
            let certificate = authority.issue(key.public(), "n1", SystemTime::now()).unwrap();
            Credentials::new(&key.pem(), &certificate, authority.certificate()).unwrap()
        };
        let one = Key::generate().unwrap();
        let other = Key::generate().unwrap();
        let proof = authority.prove_removal(one.node()).unwrap();
        assert!(credentials(&one).is_removal(&proof));
        assert!(!credentials(&other).is_removal(&proof), "of another node");
        let elsewhere = Authority::open(&Authority::create("lab").unwrap(), "lab").unwrap();
        assert!(
            !credentials(&one).is_removal(&elsewhere.prove_removal(one.node()).unwrap()),
            "of another cell"
        );
        // Signed by a member without the authority's key.
        let forged = other.sign(&removal_message(&authority.cell().0, one.node())).unwrap();
        assert!(!credentials(&one).is_removal(&forged) && !credentials(&one).is_removal(""));
    }
}
