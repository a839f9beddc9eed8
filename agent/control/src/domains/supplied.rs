//! Validates a certificate that an owner supplies in a secret. Errors never quote the secret.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use host::clock;
use ledger::MAX_CHAIN_BYTES;
use rustls::{
    client::verify_server_name,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
    server::ParsedCertificate,
    sign::CertifiedKey,
};

use super::acme::Issued;

const MAX_VALUE_BYTES: usize = 64 << 10;
/// The size of a 4096-bit RSA key, with some room to spare.
const MAX_KEY_BYTES: usize = 2560;
/// Replaces the `*` of a wildcard route. Only a wildcard certificate is valid for the resulting name.
const ANY_LABEL: &str = "covey-any-label";

/// Why a secret cannot be a domain's certificate.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    #[error("it is too large (limit {} KiB for the chain)", MAX_CHAIN_BYTES / 1024)]
    TooLarge,
    #[error("it contains no readable certificate in PEM format")]
    NoCertificate,
    #[error("it contains no unencrypted private key")]
    NoKey,
    #[error("its key is not RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519")]
    UnsupportedKey,
    #[error("its key does not belong to its first certificate")]
    OtherKey,
    #[error("its certificate is for another name")]
    OtherName,
    #[error("its certificate expired at {0}")]
    Expired(String),
    #[error("its certificate is not valid before {0}")]
    NotYetValid(String),
}

/// Checks that `value` holds a certificate for `name` that is valid now, and its key.
///
/// # Errors
/// Returns the first defect.
pub fn check(value: &[u8], name: &str, now_ms: u64) -> Result<(), Unusable> {
    read(value, name, now_ms).map(drop)
}

/// Returns the chain and the key, encoded anew: Caddy would expand placeholders in any text around them.
pub(super) fn read(value: &[u8], name: &str, now_ms: u64) -> Result<Issued, Unusable> {
    if value.len() > MAX_VALUE_BYTES {
        return Err(Unusable::TooLarge);
    }
    let certificates = CertificateDer::pem_slice_iter(value).collect::<Result<Vec<_>, _>>();
    let certificates = certificates.map_err(|_| Unusable::NoCertificate)?;
    let leaf = certificates.first().cloned().ok_or(Unusable::NoCertificate)?;
    let parsed = ParsedCertificate::try_from(&leaf).map_err(|_| Unusable::NoCertificate)?;
    let chain: String = certificates.iter().map(|it| pem("CERTIFICATE", it)).collect();
    if chain.len() > MAX_CHAIN_BYTES {
        return Err(Unusable::TooLarge);
    }
    let key = matching_key(value, certificates)?;
    let wanted = ServerName::try_from(name.replace('*', ANY_LABEL)).map_err(|_| Unusable::OtherName)?;
    verify_server_name(&parsed, &wanted).map_err(|_| Unusable::OtherName)?;

    let (from, until) = gossip::tls::validity(&leaf, &leaf).map_err(|_| Unusable::NoCertificate)?;
    let from_ms = clock::wall_ms(from);
    let until_ms = clock::wall_ms(until);
    if until_ms <= now_ms {
        return Err(Unusable::Expired(clock::rfc3339(until_ms)));
    }
    if from_ms > now_ms {
        return Err(Unusable::NotYetValid(clock::rfc3339(from_ms)));
    }
    Ok(Issued { chain, key, from_ms, until_ms })
}

fn matching_key(value: &[u8], certificates: Vec<CertificateDer<'static>>) -> Result<String, Unusable> {
    let key = PrivateKeyDer::from_pem_slice(value).map_err(|_| Unusable::NoKey)?;
    if key.secret_der().len() > MAX_KEY_BYTES {
        return Err(Unusable::UnsupportedKey);
    }
    let label = match &key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    let text = pem(label, key.secret_der());
    match CertifiedKey::from_der(certificates, key, &gossip::tls::provider()) {
        Ok(_) => Ok(text),
        Err(rustls::Error::InconsistentKeys(_)) => Err(Unusable::OtherKey),
        Err(_) => Err(Unusable::UnsupportedKey),
    }
}

pub(super) fn pem(label: &str, der: &[u8]) -> String {
    let lines: Vec<String> = der.chunks(48).map(|chunk| BASE64_STANDARD.encode(chunk)).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::domains::site_authority;

    const NOW_MS: u64 = 1_800_000_000_000;

    fn issued(name: &str) -> Issued {
        site_authority::issue(site_authority::create(NOW_MS).unwrap().as_bytes(), name, NOW_MS).unwrap()
    }

    #[test]
    fn a_certificate_needs_its_key_and_must_be_valid_now() {
        let Issued { chain, key, from_ms, until_ms } = issued("a.test");
        let defect = |text: &str, now_ms: u64| check(text.as_bytes(), "a.test", now_ms).unwrap_err();
        assert_eq!(defect(&chain, NOW_MS), Unusable::NoKey);
        assert_eq!(defect(&key, NOW_MS), Unusable::NoCertificate);
        assert_eq!(defect(&format!("{chain}{}", issued("a.test").key), NOW_MS), Unusable::OtherKey);
        assert_eq!(defect(&chain.repeat(20), NOW_MS), Unusable::TooLarge);
        let both = format!("{chain}{key}");
        assert!(matches!(defect(&both, until_ms), Unusable::Expired(_)));
        assert!(matches!(defect(&both, from_ms - 1), Unusable::NotYetValid(_)));
    }

    #[test]
    fn the_fuzz_corpus_is_read_without_a_panic() -> std::io::Result<()> {
        for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../fuzz/corpus/certificate"))? {
            drop(check(&std::fs::read(entry?.path())?, "a.test", NOW_MS));
        }
        Ok(())
    }

    #[test]
    fn a_wildcard_covers_exactly_one_label() {
        let covers = |listed: &str, name: &str| {
            let Issued { chain, key, .. } = issued(listed);
            check(format!("{key}{chain}").as_bytes(), name, NOW_MS)
        };
        assert_eq!(covers("*.a.test", "*.a.test"), Ok(()));
        assert_eq!(covers("*.a.test", "x.a.test"), Ok(()));
        assert_eq!(covers("*.a.test", "a.test"), Err(Unusable::OtherName));
        assert_eq!(covers("*.a.test", "x.y.a.test"), Err(Unusable::OtherName));
        assert_eq!(covers("x.a.test", "*.a.test"), Err(Unusable::OtherName));
    }

    #[test]
    fn text_around_the_certificate_does_not_reach_the_proxy() {
        let Issued { chain, key, .. } = issued("a.test");
        let value = format!("{{env.HOME}}\n{chain}{{file./etc/passwd}}\n{key}");
        let clean = read(value.as_bytes(), "a.test", NOW_MS).unwrap();
        assert_eq!(clean.chain, chain);
        assert_eq!(clean.key, key);
    }
}
