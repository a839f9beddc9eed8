//! Certificate verifiers for rustls. A certificate must be issued by the cell's authority, be currently
//! valid, and name the expected identity.

use std::{
    sync::{Arc, OnceLock},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use model::ids::CellId;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, PeerIncompatible,
    RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use super::{
    TlsError,
    subject::{self, BadSubject, CertificateIdentity, Subject},
};

fn roots(authority: &CertificateDer<'static>) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    roots.add(authority.clone())?;
    Ok(roots)
}

fn refused(why: BadSubject) -> Error {
    Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(why))))
}

/// Returns the validity period of `certificate`.
///
/// webpki has no accessor for the period, so it is extracted from the errors for verifying in the distant
/// past and the distant future. These errors occur before the signature is checked, so `authority` may be any
/// certificate.
///
/// # Errors
/// Fails if either certificate cannot be parsed.
pub fn validity(
    certificate: &CertificateDer<'_>,
    authority: &CertificateDer<'static>,
) -> Result<(SystemTime, SystemTime), TlsError> {
    let tls = |source| TlsError::Tls { what: "the certificate", source };
    let parsed = ParsedCertificate::try_from(certificate).map_err(tls)?;
    let roots = roots(authority).map_err(tls)?;
    let algorithms = super::provider().signature_verification_algorithms;
    let at = |seconds| {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        match verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], now, algorithms.all) {
            Ok(()) => Ok(now),
            Err(Error::InvalidCertificate(
                CertificateError::NotValidYetContext { not_before: limit, .. }
                | CertificateError::ExpiredContext { not_after: limit, .. },
            )) => Ok(limit),
            Err(other) => Err(tls(other)),
        }
    };
    // X.509 dates end with the year 9999.
    let wall = |time: UnixTime| UNIX_EPOCH + Duration::from_secs(time.as_secs());
    Ok((wall(at(0)?), wall(at(253_402_300_800)?)))
}

/// Verifies the members that this process connects to.
#[derive(Debug)]
pub struct Servers {
    /// The trusted authority, or `None` for a new client that only knows its fingerprint.
    roots: Option<RootCertStore>,
    cell: CellId,
    algorithms: WebPkiSupportedAlgorithms,
    /// The first error caused by a server from another cell. It is kept here because QUIC only returns an
    /// error's text.
    other: OnceLock<BadSubject>,
}

impl Servers {
    pub(super) fn of(authority: &CertificateDer<'static>, cell: &CellId) -> Result<Servers, TlsError> {
        let roots = roots(authority).map_err(|source| TlsError::Tls { what: "the authority", source })?;
        Ok(Servers { roots: Some(roots), ..Servers::pinned(cell.clone()) })
    }

    /// Creates a verifier for a new client, which trusts any member of the cell with this id.
    pub fn pinned(cell: CellId) -> Servers {
        let algorithms = super::provider().signature_verification_algorithms;
        Servers { roots: None, cell, algorithms, other: OnceLock::new() }
    }

    /// Returns the error recorded if a new client reached a server from another cell.
    pub fn other(&self) -> Option<&BadSubject> {
        self.other.get()
    }

    /// Returns the authority that the server presented, provided that it matches the cell's fingerprint.
    fn shown_authority(&self, chain: &[CertificateDer<'_>]) -> Result<CertificateDer<'static>, BadSubject> {
        let authority = chain.last().ok_or(BadSubject::NoAuthority)?;
        let found = subject::cell_of(authority)?;
        if found != self.cell {
            let other = BadSubject::OtherAuthority { found: found.0, wanted: self.cell.0.clone() };
            return Err(self.other.get_or_init(|| other).clone());
        }
        Ok(authority.clone().into_owned())
    }
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify = |roots: &RootCertStore| {
            let parsed = ParsedCertificate::try_from(end_entity)?;
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, &[], now, self.algorithms.all)
        };
        let Some(known) = &self.roots else {
            let authority = self.shown_authority(intermediates).map_err(refused)?;
            verify(&roots(&authority)?)?;
            Subject::read(end_entity, &self.cell).map_err(refused)?;
            return Ok(ServerCertVerified::assertion());
        };
        let is_wanted_node = || {
            let node = subject::public_key(end_entity).map(|key| subject::node_of(&key));
            node.is_ok_and(|node| Subject::server_name(node, &self.cell) == server_name.to_str())
        };
        match verify(known) {
            // This case gets a distinct TLS alert, so that `Transport::has_other_authority` can recognize it.
            Err(Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) if is_wanted_node() => {
                return Err(CertificateError::ApplicationVerificationFailure.into());
            }
            verified => verified?,
        }
        let subject = Subject::read(end_entity, &self.cell).map_err(refused)?;
        subject.answers_to(&server_name.to_str(), &self.cell).map_err(refused)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Verifies incoming connections: members, principals, or clients without a certificate.
#[derive(Debug)]
pub(crate) struct Clients {
    /// One verifier per trusted authority, with its fingerprint. There are two during a rotation.
    chains: Vec<(CellId, Arc<dyn ClientCertVerifier>)>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Clients {
    pub(super) fn of<'a>(
        authorities: impl Iterator<Item = (&'a CellId, &'a CertificateDer<'static>)>,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Clients, TlsError> {
        let tls = |source| TlsError::Tls { what: "the authority", source };
        let mut chains = Vec::new();
        for (cell, authority) in authorities {
            let roots = Arc::new(roots(authority).map_err(tls)?);
            let chain = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(provider)).build();
            chains.push((cell.clone(), chain.map_err(|e| tls(Error::General(e.to_string())))?));
        }
        Ok(Clients { chains, algorithms: provider.signature_verification_algorithms })
    }

    pub(crate) fn accepts(&self, authority: &CellId) -> bool {
        self.chains.iter().any(|(cell, _)| cell == authority)
    }

    /// Returns the authority that signed a certificate, and the certificate's holder. Only names under the
    /// signer's own fingerprint are accepted, because the old authority could otherwise forge names of the
    /// new one.
    pub(crate) fn identify(
        &self,
        certificate: &CertificateDer<'_>,
        now: UnixTime,
    ) -> Result<(CellId, CertificateIdentity), Error> {
        let mut failed = CertificateError::UnknownIssuer.into();
        for (cell, chain) in &self.chains {
            match chain.verify_client_cert(certificate, &[], now) {
                Ok(_) => {
                    let identity = CertificateIdentity::read(certificate, cell).map_err(refused)?;
                    return Ok((cell.clone(), identity));
                }
                Err(error) => failed = error,
            }
        }
        Err(failed)
    }
}

impl ClientCertVerifier for Clients {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // Send no hints, so that a node from another cell still presents its certificate and gets a specific
        // error.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.identify(end_entity, now).map(|_| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
