//! `covey cell recover`.

use clap::{Args, Subcommand};

use crate::args::{jobs::wait_options::effect_options, values::address::HostPort};

/// Recover a cell that has lost the majority of its voters
///
/// Run this on a surviving node. That node continues the ledger from the newest copy that it can reach, under
/// a new cell generation. Tasks keep running. The command shows what may be missing and asks for
/// confirmation. It is refused while a majority is reachable.
///
/// Nodes that return follow the recovered cell automatically. Changes that only they had are saved in a
/// file on the node, and `covey cell doctor` names that file.
///
/// Unreachable nodes may still be running behind a network failure. Strict singletons therefore restart only
/// when each such node has returned or was named in --off. You can also use --off later.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey cell recover\n  covey cell recover --yes --off n1,n2",
    args_conflicts_with_subcommands = true
)]
pub(crate) struct Recover {
    #[command(subcommand)]
    pub(crate) verb: Option<RecoverVerb>,
    /// Do not ask; needed without a terminal
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Nodes that you know to be switched off
    #[arg(long, value_name = "NODE[,…]", value_delimiter = ',')]
    pub(crate) off: Vec<String>,
    /// Create a new certificate authority if no remaining node has the cell's
    #[arg(long)]
    pub(crate) new_authority: bool,
}

impl Recover {
    /// Describes the action, to complete "cannot …" in error messages.
    pub(crate) fn action(&self) -> &'static str {
        match self.verb {
            None => "recover the cell",
            Some(RecoverVerb::Trust { .. }) => "trust the new authority",
        }
    }
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum RecoverVerb {
    /// Make this node trust the cell's new certificate authority
    ///
    /// `covey cell recover --new-authority` prints this command. A node that has missed `covey cell rotate` needs a new token instead of
    /// the fingerprint. The node keeps its id, its name, its volumes and its tasks.
    #[command(
        after_help = "Examples:\n  covey cell recover trust 10.0.0.4:7411 FINGERPRINT\n  covey cell recover trust n1:7411 --token @token"
    )]
    #[command(args = effect_options())]
    Trust {
        /// A node that trusts the new authority
        #[arg(value_name = "HOST:PORT")]
        address: HostPort,
        /// The fingerprint of the new authority
        #[arg(value_name = "FINGERPRINT", required_unless_present = "token")]
        fingerprint: Option<String>,
        /// A token for nodes, or @FILE to read it from a file
        #[arg(long, value_name = "TOKEN", conflicts_with = "fingerprint")]
        token: Option<String>,
    },
}
