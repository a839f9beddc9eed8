//! The cell's certificate authority for internal names. Its key is unrelated to the authority of the nodes, and never
//! reaches a proxy.

use std::time::Duration;

use model::{error::Refusal, job::domain::INTERNAL_DOMAINS};
use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, pem::PemObject as _};

use super::{
    acme::{Issued, thumbprint},
    failed,
    supplied::pem,
};

const DAY_MS: u64 = 86_400_000;
const ROOT_LIFETIME_MS: u64 = 20 * 365 * DAY_MS;
const LIFETIME_MS: u64 = 90 * DAY_MS;
/// Allows for clients whose clocks are behind.
const BACKDATED_MS: u64 = DAY_MS;

/// Creates an authority. Returns its root certificate and its key in PEM.
pub(super) fn create(now_ms: u64) -> Result<String, Refusal> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
    let mut params = root_params(&key);
    set_validity(&mut params, now_ms.saturating_sub(BACKDATED_MS), now_ms + ROOT_LIFETIME_MS);
    let root = params.self_signed(&key).map_err(failed)?;
    Ok(format!("{}{}", root.pem(), key.serialize_pem()))
}

/// Issues a certificate with a new key. `authority` is a result of [`create`].
pub(super) fn issue(authority: &[u8], name: &str, now_ms: u64) -> Result<Issued, Refusal> {
    let damaged = || failed("the secret of the site authority is damaged");
    let root = CertificateDer::from_pem_slice(authority).map_err(|_| damaged())?;
    let root_key = PrivatePkcs8KeyDer::from_pem_slice(authority).map_err(|_| damaged())?;
    let root_key = KeyPair::try_from(&root_key).map_err(|_| damaged())?;
    let issuer = Issuer::new(root_params(&root_key), root_key);

    let from_ms = now_ms.saturating_sub(BACKDATED_MS);
    let until_ms = from_ms + LIFETIME_MS;
    let mut params = CertificateParams::new([name.to_owned()]).map_err(failed)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "covey");
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    set_validity(&mut params, from_ms, until_ms);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
    let leaf = params.signed_by(&key, &issuer).map_err(failed)?;
    let chain = format!("{}{}", leaf.pem(), pem("CERTIFICATE", &root));
    Ok(Issued { chain, key: key.serialize_pem(), from_ms, until_ms })
}

/// The name depends only on the key, so that a restored authority also works in a cell with another name.
fn root_params(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, format!("covey sites {:.12}", thumbprint(key)));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    // Laptops trust this root, so even a thief of its key must not be able to impersonate a public site.
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: INTERNAL_DOMAINS.map(|domain| GeneralSubtree::DnsName(domain.into())).into(),
        excluded_subtrees: vec![
            GeneralSubtree::IpAddress(CidrSubnet::V4([0; 4], [0; 4])),
            GeneralSubtree::IpAddress(CidrSubnet::V6([0; 16], [0; 16])),
        ],
    });
    params
}

fn set_validity(params: &mut CertificateParams, from_ms: u64, until_ms: u64) {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + Duration::from_secs(from_ms / 1000);
    params.not_after = epoch + Duration::from_secs(until_ms / 1000);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rustls::{
        RootCertStore, client::verify_server_cert_signed_by_trust_anchor, pki_types::UnixTime,
        server::ParsedCertificate,
    };

    use super::*;

    #[test]
    fn a_client_that_trusts_the_root_accepts_only_internal_names() {
        let now_ms = 20_000 * DAY_MS;
        let now = UnixTime::since_unix_epoch(Duration::from_millis(now_ms));
        let authority = create(now_ms).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(authority.as_bytes()).unwrap()).unwrap();
        let algorithms = gossip::tls::provider().signature_verification_algorithms.all;
        let is_accepted = |name: &str| {
            let chain = issue(authority.as_bytes(), name, now_ms).unwrap().chain;
            let leaf = CertificateDer::from_pem_slice(chain.as_bytes()).unwrap();
            let parsed = ParsedCertificate::try_from(&leaf).unwrap();
            verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], now, algorithms).is_ok()
        };
        for name in ["app.localhost", "*.apps.internal", "nas.home.arpa"] {
            assert!(is_accepted(name), "{name}");
        }
        for name in ["bank.com", "a.contest", "192.0.2.1", "2001:db8::1"] {
            assert!(!is_accepted(name), "{name}");
        }
    }
}
