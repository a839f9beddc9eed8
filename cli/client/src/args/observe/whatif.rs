//! The arguments of `covey report whatif`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::{
    args::nodes::node_values::{Capacity, Label},
    jobfile::DocumentOverride,
};

/// Show what a change would do to the tasks of the cell, without making it
///
/// `crash` and `drain` take node names, or labels that select nodes. `add` takes a number of empty nodes, which by default have
/// the capacity that most nodes have and the labels that all nodes share. `run` takes job files. `more` takes a job or a
/// job file, and shows how many more of its tasks fit.
///
/// The placer's code runs on a copy of the cell's state until nothing is left to do. It assumes that new tasks become ready and
/// use their whole limits, and that nothing else happens meanwhile.
#[derive(Debug, Args)]
#[command(
    arg_required_else_help = true,
    after_help = "Examples:\n  covey report whatif crash n2 rack=r1\n  covey report whatif add 2 --like n1\n  \
                  covey report whatif run etl.toml --set count=50\n  covey report whatif more web\n  \
                  covey report whatif --snapshot cell.json drain n2"
)]
pub(crate) struct WhatIf {
    /// The change [default with --snapshot: show what would move or wait now]
    #[arg(value_name = "CHANGE", required_unless_present = "snapshot")]
    pub(crate) change: Option<Change>,
    /// What the change applies to
    #[arg(value_name = "NODE|N|FILE|JOB")]
    pub(crate) targets: Vec<String>,
    /// Use a file from `covey cell snapshot save`, not an agent
    #[arg(long, value_name = "FILE")]
    pub(crate) snapshot: Option<PathBuf>,
    /// With `add`: copy the capacity and the labels of this node
    #[arg(long, value_name = "NODE")]
    pub(crate) like: Option<String>,
    /// With `add`: the resources of each node, such as cpu=2,memory=4GiB
    #[arg(long, value_name = "RESOURCES")]
    pub(crate) capacity: Option<Capacity>,
    /// With `add`: a label of each node; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) label: Vec<Label>,
    #[command(flatten)]
    pub(crate) files: FileOptions,
}

/// What `covey report whatif` simulates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Change {
    Crash,
    Drain,
    Add,
    Run,
    More,
}

#[derive(Debug, Args)]
pub(crate) struct FileOptions {
    /// Override a value of the file; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<DocumentOverride>,
    /// Let a job file read this path outside its folder; may be repeated
    #[arg(long, value_name = "PATH")]
    pub(crate) allow_read: Vec<PathBuf>,
    /// Owner of the file's job [default: you]
    #[arg(long, value_name = "OWNER", value_parser = crate::args::cell::parse_user_name)]
    pub(crate) owner: Option<String>,
}
