//! Certificate verification for rustls: issued by the authority, within its validity, and for the expected identity.

use std::{
    sync::{Arc, OnceLock},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use placement::ids::CellId;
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

/// The validity of `certificate`. webpki has no accessor for it, so it is taken from the errors for a time long before
/// and one long after. Those come before the signature is checked, so `authority` may be any certificate.
///
/// # Errors
/// When one of them cannot be read.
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
    // The last year of X.509 is 9999.
    let wall = |time: UnixTime| UNIX_EPOCH + Duration::from_secs(time.as_secs());
    Ok((wall(at(0)?), wall(at(253_402_300_800)?)))
}

/// Verifies the members that this process connects to.
#[derive(Debug)]
pub struct Servers {
    /// None: a new client, which knows the authority by its fingerprint alone.
    roots: Option<RootCertStore>,
    cell: CellId,
    algorithms: WebPkiSupportedAlgorithms,
    /// The first error about another cell, since QUIC returns only its text.
    other: OnceLock<BadSubject>,
}

impl Servers {
    pub(super) fn of(authority: &CertificateDer<'static>, cell: &CellId) -> Result<Servers, TlsError> {
        let roots = roots(authority).map_err(|source| TlsError::Tls { what: "the authority", source })?;
        Ok(Servers { roots: Some(roots), ..Servers::pinned(cell.clone()) })
    }

    /// For a new client: trusts any member of the cell with this id.
    pub fn pinned(cell: CellId) -> Servers {
        let algorithms = super::provider().signature_verification_algorithms;
        Servers { roots: None, cell, algorithms, other: OnceLock::new() }
    }

    /// For a new client: the error if the server belongs to another cell.
    pub fn other(&self) -> Option<&BadSubject> {
        self.other.get()
    }

    /// The authority that a server shows, if it has the cell's fingerprint.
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
            // It has an alert of its own, by which `Transport::has_other_authority` knows it.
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
    /// By the fingerprints of the authorities: one, or two during a rotation.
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

    /// The authority that has signed a certificate, and its holder. Names count only below the signer's own fingerprint: the old
    /// authority could write those of the new one.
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
        // None, so that a node of another cell sends its certificate and gets a specific error.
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
