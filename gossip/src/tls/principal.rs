//! The credentials of a principal: a user or an admin who logged in.

use std::time::SystemTime;

use model::ids::{CellId, Principal};
use rustls::{
    ClientConfig,
    pki_types::{CertificateDer, PrivateKeyDer},
};

use super::{BadSubject, CertificateIdentity, TlsError, from_pem, member_config, subject, verify};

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
        verify::validity(&self.chain[0], &self.chain[1]).map(|(_, until)| until)
    }

    /// The configuration for connecting to members, by `any_server_name`.
    pub fn client_config(&self) -> Result<ClientConfig, TlsError> {
        member_config(&self.chain, &self.key, &self.cell)
    }
}
