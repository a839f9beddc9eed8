//! The identity in a certificate, as DNS names. For a node: `NODEID.CELL.covey` and `NAME.name.CELL.covey`. For a
//! principal: `NAME.principal.CELL.covey`. CELL is the first half of the cell's id, since a DNS label has at most 63
//! characters; the whole id follows from the authority's key. All names are DNS labels, so none can imitate another's
//! suffix.

use std::fmt;

use api::hex;
use ledger::ROOT;
use model::{
    ids::{CellId, NodeId, Principal, TokenPrincipal},
    job::name::is_label,
};
use ring::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;
use wire::PublicKey;

/// The identity of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    pub node: NodeId,
    pub name: String,
}

/// The holder of a certificate of the cell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CertificateIdentity {
    Node(Subject),
    /// A user, an admin or a machine that acts for one.
    Principal(Principal),
}

/// The certificate does not identify a member of this cell.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadSubject {
    #[error("the certificate cannot be read: {0}")]
    Unreadable(String),
    #[error("the certificate's key is not on P-256")]
    Key,
    #[error("the certificate is not for a node of the cell {0}")]
    OtherCell(String),
    #[error("the certificate is not for a member of the cell {0}")]
    NotOfCell(String),
    #[error("`{0}` cannot be the name of a principal")]
    Name(String),
    #[error("the certificate is for node {0}, but its key belongs to {1}")]
    OtherKey(NodeId, NodeId),
    #[error("the certificate is for node {found}, not for {wanted}")]
    OtherNode { found: NodeId, wanted: String },
    #[error(
        "the authority is {found}, not {wanted} as the token says: the address or the token belongs to another cell, or the token is from before `covey cell rotate`"
    )]
    OtherAuthority { found: String, wanted: String },
    #[error("the node did not present its cell's authority")]
    NoAuthority,
}

/// Uses the `Display` text, because rustls shows the debug output of errors to users.
impl fmt::Debug for BadSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl CertificateIdentity {
    /// Reads the identity from `certificate`. Does not verify the authority's signature.
    pub fn read(certificate: &CertificateDer<'_>, cell: &CellId) -> Result<CertificateIdentity, BadSubject> {
        let parsed = parse(certificate)?;
        let by_principal = principal_suffix(cell);
        let named = parsed.valid_dns_names().find_map(|dns| dns.strip_suffix(&by_principal));
        match named {
            // Root is an admin without a ledger record. Only the kernel can vouch for root, never a
            // certificate.
            Some(name) if is_label(name) && name != ROOT => {
                Ok(CertificateIdentity::Principal(Principal(name.to_string())))
            }
            Some(name) => api_token_in(name)
                .map(CertificateIdentity::Principal)
                .ok_or_else(|| BadSubject::Name(name.to_string())),
            None => match Subject::read(certificate, cell) {
                Err(BadSubject::OtherCell(cell)) => Err(BadSubject::NotOfCell(cell)),
                read => read.map(CertificateIdentity::Node),
            },
        }
    }
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<EndEntityCert<'a>, BadSubject> {
    EndEntityCert::try_from(certificate).map_err(|e| BadSubject::Unreadable(e.to_string()))
}

/// Parses `NAME.OWNER.ID`, which stands for an API token in a DNS name.
fn api_token_in(labels: &str) -> Option<Principal> {
    let (name, rest) = labels.split_once('.')?;
    let (owner, id) = rest.split_once('.')?;
    let is_valid = is_label(name) && is_label(owner) && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then(|| TokenPrincipal { name, owner, id }.into())
}

/// The DNS name of a principal.
pub(super) fn principal_name(principal: &Principal, cell: &CellId) -> Result<String, BadSubject> {
    if let Some(TokenPrincipal { name, owner, id }) = principal.api_token() {
        return Ok(format!("{name}.{owner}.{id}{}", principal_suffix(cell)));
    }
    match is_label(&principal.0) {
        true => Ok(format!("{}{}", principal.0, principal_suffix(cell))),
        false => Err(BadSubject::Name(principal.0.clone())),
    }
}

fn principal_suffix(cell: &CellId) -> String {
    format!(".principal.{}", suffix(cell))
}

impl Subject {
    /// Reads the identity from `certificate`. Does not verify the authority's signature.
    pub fn read(certificate: &CertificateDer<'_>, cell: &CellId) -> Result<Subject, BadSubject> {
        let parsed = parse(certificate)?;
        let by_id = format!(".{}", suffix(cell));
        let by_name = format!(".name.{}", suffix(cell));
        let mut node = None;
        let mut name = None;
        for dns in parsed.valid_dns_names() {
            if let Some(label) = dns.strip_suffix(&by_name) {
                name = Some(label.to_string());
            } else if let Some(label) = dns.strip_suffix(&by_id) {
                node = label.parse::<NodeId>().ok();
            }
        }
        let (Some(node), Some(name)) = (node, name) else {
            return Err(BadSubject::OtherCell(cell.0.clone()));
        };
        let owner = node_of(&public_key(certificate)?);
        if owner != node {
            return Err(BadSubject::OtherKey(node, owner));
        }
        Ok(Subject { node, name })
    }

    /// The server name that only this node accepts.
    pub fn server_name(node: NodeId, cell: &CellId) -> String {
        format!("{node}.{}", suffix(cell))
    }

    pub(super) fn dns_names(&self, cell: &CellId) -> Vec<String> {
        vec![Subject::server_name(self.node, cell), format!("{}.name.{}", self.name, suffix(cell))]
    }

    /// Checks that the server name used by a client refers to this node.
    pub(super) fn answers_to(&self, server_name: &str, cell: &CellId) -> Result<(), BadSubject> {
        if server_name == any_server_name(cell) || server_name == Subject::server_name(self.node, cell) {
            return Ok(());
        }
        let wanted = server_name.split('.').next().unwrap_or_default().to_string();
        Err(BadSubject::OtherNode { found: self.node, wanted })
    }
}

/// An additional DNS name that marks a worker's certificate (PROTOCOL worker-certificate). It does not end in
/// any cell's suffix, so it cannot be mistaken for the name of a node or a user.
pub(super) const WORKER_NAME: &str = "worker.role.covey";

/// Whether this is the certificate of a worker.
pub(crate) fn is_of_worker(certificate: &CertificateDer<'_>) -> bool {
    parse(certificate).is_ok_and(|parsed| parsed.valid_dns_names().any(|dns| dns == WORKER_NAME))
}

/// The server name that every member of the cell accepts.
pub fn any_server_name(cell: &CellId) -> String {
    format!("any.{}", suffix(cell))
}

pub(super) fn suffix(cell: &CellId) -> String {
    format!("{}.covey", cell.0.get(..32).unwrap_or(&cell.0))
}

/// Returns a certificate's public key, or `None` if it cannot be parsed.
pub(crate) fn key_of(certificate: &CertificateDer<'_>) -> Option<PublicKey> {
    PublicKey::try_from(public_key(certificate).ok()?.as_slice()).ok()
}

/// A node's id: the first 64 bits of the SHA-256 of its public key.
pub(super) fn node_of(public_key: &[u8]) -> NodeId {
    NodeId(digest(&SHA256, public_key).as_ref().iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte)))
}

/// The id of the cell whose authority has this public key.
pub(super) fn fingerprint(public_key: &[u8]) -> CellId {
    CellId(hex(digest(&SHA256, public_key).as_ref()))
}

/// The id of the cell with this authority.
pub(super) fn cell_of(authority: &CertificateDer<'_>) -> Result<CellId, BadSubject> {
    public_key(authority).map(|key| fingerprint(&key))
}

/// Returns the public key as a curve point, without the 26-byte header that identifies its type.
pub(super) fn public_key(certificate: &CertificateDer<'_>) -> Result<Vec<u8>, BadSubject> {
    // SEQUENCE { SEQUENCE { ecPublicKey, prime256v1 }, BIT STRING of 65 bytes } (RFC 5480)
    const P256: [u8; 26] = [
        0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a, 0x86,
        0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
    ];
    let parsed = parse(certificate)?;
    parsed.subject_public_key_info().strip_prefix(&P256).map(<[u8]>::to_vec).ok_or(BadSubject::Key)
}
