//! The errors that prevent an agent from starting or make it exit.

use std::{error::Error as _, io, iter, net::SocketAddr, path::PathBuf};

use agent_images::registry::RegistriesError;
use agent_member::{
    dir::{self, DirError, store::StoreError},
    identity::IdentityError,
    join::JoinError,
};
use agent_node::runner::ScanError;
use agent_server::{https::HttpsError, listeners::socket::ServerError};
use gossip::{driver, token::BadToken};
use raft::{DiskError, ProposeError};

/// Why an agent could not start or had to exit.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error(
        "cannot run with the data directory {dir}: the agent at {addr} has the same key, so one of the two directories is a \
         copy. Start this agent with an empty data directory, or stop the other agent first"
    )]
    DuplicateNode { dir: PathBuf, addr: SocketAddr },
    #[error("the agent needs root to create containers: run it with sudo, or as a system service")]
    NotRoot,
    #[error(transparent)]
    Dir(#[from] DirError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error("{0}")]
    Token(#[from] BadToken),
    #[error("to join a cell this node needs a token: `covey cell token` on a member prints one (--token)")]
    NoToken,
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{}", ledger_error(.0))]
    Ledger(#[from] ProposeError),
    #[error(
        "the ledger of this node is gone: {0} is empty or new, and yet tasks were placed here. If the cell has another node, \
         run `covey cell recover` there, and join again with a new directory. Else put the file back from a backup, or start \
         with a new directory. Before you use a new directory, end what still runs here"
    )]
    LedgerGone(PathBuf),
    #[error(transparent)]
    Registries(#[from] RegistriesError),
    #[error("cannot open the images: {0}")]
    Images(#[from] oci_image::content::Error),
    #[error(transparent)]
    Server(#[from] ServerError),
    #[error(transparent)]
    Https(#[from] HttpsError),
    #[error("cannot {what} {path}: {source}")]
    Io { what: &'static str, path: PathBuf, source: io::Error },
    #[error(transparent)]
    ForkServer(Box<oci::container::Error>),
    #[error(transparent)]
    Scan(#[from] ScanError),
    #[error("the agent cannot start: an internal error occurred, and its log has the details")]
    Broken,
    #[error("{0}. Containers keep running. Start the agent again (systemd does it with `Restart=always`)")]
    Part(String),
    #[error("cannot listen for signals: {0}")]
    Signals(#[source] io::Error),
    #[error("{source}. Choose another address or port (--listen IP:PORT), or stop the process that uses it")]
    Listen { source: driver::StartError },
    #[error(
        "cannot listen on UDP {addr}: {source}. Choose another address or port (--listen IP:PORT), or stop the process that uses it"
    )]
    Port { addr: SocketAddr, source: io::Error },
    #[error("cannot keep a copy of the ledger: {0}")]
    Copy(#[from] raft::CopyError),
    #[error("this node's certificate: {0}")]
    Credentials(#[from] gossip::tls::TlsError),
}

/// Why another start would fail too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lasting {
    /// A file in the data directory is damaged or lost.
    Damage,
    /// The operator has to correct a file that they wrote, or the version that they installed.
    Mistake,
}

impl AgentError {
    /// Returns why a restart would fail too. Returns `None` if the error may be transient, such as a full
    /// disk or a port in use, or if it concerns the options.
    pub fn lasting(&self) -> Option<Lasting> {
        let damage = |is: bool| is.then_some(Lasting::Damage);
        match self {
            AgentError::Dir(error) | AgentError::Identity(IdentityError::Dir(error)) => match error {
                DirError::Unreadable { .. } => Some(Lasting::Damage),
                DirError::Io { source, .. } => damage(dir::is_damage(source)),
                DirError::Newer { .. }
                | DirError::EarlierMajor { .. }
                | DirError::Downgrade { .. }
                | DirError::NotOurs { .. } => Some(Lasting::Mistake),
                DirError::Locked { .. } | DirError::Foreign { .. } | DirError::OnTrial { .. } => None,
            },
            AgentError::Identity(IdentityError::Damaged { .. })
            | AgentError::Ledger(ProposeError::Disk(DiskError::OtherNode { .. }))
            | AgentError::LedgerGone(_) => Some(Lasting::Damage),
            AgentError::Ledger(ProposeError::Disk(DiskError::Newer { .. }))
            | AgentError::Registries(RegistriesError::Certificates { .. }) => Some(Lasting::Mistake),
            AgentError::Ledger(ProposeError::Disk(error)) => damage(is_ledger_damage(error)),
            AgentError::Https(error) => error.is_about_files().then_some(Lasting::Mistake),
            other => {
                let mut causes = iter::successors(other.source(), |&cause| cause.source());
                damage(causes.any(|cause| cause.downcast_ref().is_some_and(dir::is_damage)))
            }
        }
    }
}

/// Whether the ledger's file cannot be used any more.
pub(super) fn is_ledger_damage(error: &DiskError) -> bool {
    match error {
        DiskError::Damaged { .. } | DiskError::LastCommitLost { .. } | DiskError::NotALedger { .. } => true,
        DiskError::Open { source, .. } | DiskError::Read { source, .. } => dir::is_database_damage(source),
        _ => false,
    }
}

/// Formats a ledger error. Disk errors get no prefix, because they already say what was attempted.
fn ledger_error(error: &ProposeError) -> String {
    match error {
        ProposeError::Disk(disk) => disk.to_string(),
        other => format!("cannot open the ledger: {other}"),
    }
}
