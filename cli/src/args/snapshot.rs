//! The arguments of `covey snapshot`.

use std::path::PathBuf;

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum Snapshot {
    /// Write the ledger and the reports of all nodes to a file
    ///
    /// `covey whatif` and `covey simulate placement` read it with --snapshot, without an agent. It contains the environment variables
    /// of all jobs, so only admins may save one, and only its owner can read the file.
    #[command(after_help = "Example: covey snapshot save cell.json")]
    Save {
        /// The file; an existing one is replaced
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
}
