//! The cell's certificate authority. It issues short-lived certificates to members and principals.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use model::ids::{CellId, Principal};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm,
};
use wire::{AuthorityKey, PublicKey};

use super::{
    Key, TlsError, Verify, from_pem,
    subject::{self, Subject},
};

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
    pub(super) key: Key,
    pub(super) cell: CellId,
    certificate: String,
}

impl Authority {
    /// Creates the key and certificate of a new cell's authority.
    pub fn create(cell_name: &str) -> Result<AuthorityKey, TlsError> {
        let make = |source| TlsError::Make { what: "an authority", source };
        let key = KeyPair::generate().map_err(make)?;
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
