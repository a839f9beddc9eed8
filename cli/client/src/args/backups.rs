//! The arguments of `covey cell snapshot`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use model::job::backup::DEFAULT_KEPT_BACKUPS;

use crate::args::jobs::wait_options::effect_options;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Snapshot {
    /// Write the jobs, settings, quotas, rights and secrets of the cell to a file
    ///
    /// Secrets and alert receivers are left out unless you give a password or key to encrypt them with. The
    /// cell's members, tokens, logins and keys are never saved. A FILE without secrets also describes the
    /// machines, for `covey report whatif --snapshot`. A snapshot contains the environment variables of all jobs, so
    /// only admins may save one, and only its owner can read the file.
    #[command(
        after_help = "Examples:\n  covey cell snapshot save cell.json\n  covey cell snapshot save cell.json --password-file password\n  \
                      covey cell snapshot save --stored"
    )]
    #[command(args = effect_options())]
    Save(Save),
    /// Restore the jobs, settings, quotas, rights and secrets from a snapshot
    ///
    /// The command shows what it will start, change and stop, and asks for confirmation. Jobs that match the
    /// snapshot keep running. You can also restore into a different cell, which keeps its nodes; users then
    /// have to log in again. Snapshots do not include volumes: see `covey volume restore`.
    #[command(after_help = "Examples:\n  covey cell snapshot restore cell.json --password-file password\n  \
                      covey cell snapshot restore --stored 4bba301e --password-file password --dry-run")]
    #[command(args = effect_options())]
    Restore(Restore),
    /// List the snapshots in the cell's store
    #[command(after_help = "Example: covey cell snapshot ls")]
    Ls,
    /// Save snapshots to the cell's store regularly
    ///
    /// Their secrets are encrypted with the store's password. Use `covey volume store` to set the store.
    #[command(
        after_help = "Examples:\n  covey cell snapshot schedule @hourly --keep 48\n  covey cell snapshot schedule never"
    )]
    #[command(args = effect_options())]
    Schedule {
        /// In UTC: @hourly, "30 2 * * *", "@every 10m"; or never
        schedule: String,
        /// Number kept
        #[arg(long, value_name = "N", default_value_t = DEFAULT_KEPT_BACKUPS)]
        keep: u32,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Save {
    /// The file; an existing one is replaced
    #[arg(value_name = "FILE", required_unless_present = "stored")]
    pub(crate) file: Option<PathBuf>,
    /// Seal the secrets to the first line of this file
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// Seal the secrets to this public key of age
    #[arg(long, value_name = "KEY", conflicts_with = "password_file")]
    pub(crate) key: Option<String>,
    /// Save to the cell's store instead, with the secrets sealed to its password
    #[arg(long, conflicts_with_all = ["file", "password_file", "key"])]
    pub(crate) stored: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Source {
    /// The file of `covey cell snapshot save`
    #[arg(value_name = "FILE", required_unless_present = "stored")]
    pub(crate) file: Option<PathBuf>,
    /// Use a snapshot from the cell's store; by default the newest
    #[arg(long, value_name = "ID", num_args = 0..=1, conflicts_with = "file")]
    pub(crate) stored: Option<Option<String>>,
}

#[derive(Debug, Args)]
pub(crate) struct Restore {
    #[command(flatten)]
    pub(crate) source: Source,
    /// Open the secrets with the first line of this file; for --stored, the store's password
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// Open the secrets with the private key in this file of age-keygen
    #[arg(long, value_name = "FILE", conflicts_with = "password_file")]
    pub(crate) key_file: Option<PathBuf>,
    /// Do not restore secrets and alert receivers
    #[arg(long, conflicts_with_all = ["password_file", "key_file"])]
    pub(crate) without_secrets: bool,
    /// Do not stop the jobs that the snapshot lacks
    #[arg(long)]
    pub(crate) keep_others: bool,
    /// Only say what it would do
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask
    #[arg(long, short, conflicts_with = "dry_run")]
    pub(crate) yes: bool,
}
