//! The arguments of `covey replay`.

use std::path::PathBuf;

use clap::Args;

use crate::{names::Target, times::TimeArg};

/// Plan recorded decisions of the placer again, and compare
///
/// Each node records the decisions that it makes as the placer, with their inputs. --save fetches them into a file. It contains the
/// environment variables of all jobs, so only admins may save one, and only its owner can read the file.
///
/// Without --save no agent is needed. Each decision is planned again from its own inputs; the differences are counted, and the first is
/// shown. With a job or task, the decisions about it are listed with their reasons. Exits with 1 if there is a difference, or if the
/// file is damaged.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey replay --save week.zst --since 7d\n  covey replay week.zst\n  covey replay week.zst web/2"
)]
pub(crate) struct Replay {
    /// The record
    pub(crate) file: PathBuf,
    /// List the decisions about this job or task; without OWNER/, of any owner
    #[arg(value_name = "JOB[/INDEX]", conflicts_with = "save")]
    pub(crate) of: Option<Target>,
    /// Fetch the records of the nodes into FILE; an existing one is replaced
    #[arg(long)]
    pub(crate) save: bool,
    /// With --save: only from this node [default: all]
    #[arg(long, value_name = "NODE", requires = "save")]
    pub(crate) from: Vec<String>,
    /// Only newer decisions: an age (10m) or a time (2026-05-04T12:00:00Z)
    #[arg(long, value_name = "TIME")]
    pub(crate) since: Option<TimeArg>,
    /// Only older decisions
    #[arg(long, value_name = "TIME")]
    pub(crate) until: Option<TimeArg>,
}
