//! The arguments of `covey report whatif`.

use clap::{Args, Subcommand};
use placement::whatif::MAX_NEW_NODES;

use crate::{
    args::{
        nodes::node_values::{Capacity, Label},
        number, number_within,
    },
    jobfile::DocumentOverride,
};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum WhatIf {
    /// Nodes fail at the same time
    #[command(after_help = "Examples:\n  covey report whatif crash n2\n  covey report whatif crash rack=r1")]
    Crash(Nodes),
    /// Nodes are drained
    #[command(after_help = "Example: covey report whatif drain n2 n3")]
    Drain(Nodes),
    /// Empty nodes join the cell
    ///
    /// By default they have the capacity that most nodes have, and the labels that all nodes share.
    #[command(
        after_help = "Examples:\n  covey report whatif add 2 --like n1\n  covey report whatif add 1 --capacity memory=64GiB --label disk=ssd"
    )]
    Add {
        /// Number of nodes
        #[arg(value_name = "N", default_value = "1", value_parser = node_count, allow_negative_numbers = true)]
        count: u32,
        /// Copy the capacity and the labels of this node
        #[arg(long, value_name = "NODE")]
        like: Option<String>,
        /// Resources of each: cpu=2,memory=4GiB
        #[arg(long, value_name = "RESOURCES")]
        capacity: Option<Capacity>,
        /// Label of each; may be repeated
        #[arg(long, value_name = "KEY=VALUE")]
        label: Vec<Label>,
    },
    /// Jobs are created or changed, as by `covey run`
    #[command(after_help = "Example: covey report whatif run etl.toml --count 50 --set priority=180")]
    Run {
        /// Job files; - for standard input
        #[arg(value_name = "FILE", required = true)]
        files: Vec<String>,
        /// Override the number of tasks
        #[arg(long, value_name = "N", value_parser = number::<u32>, allow_negative_numbers = true)]
        count: Option<u32>,
        #[command(flatten)]
        options: FileOptions,
    },
    /// How many more tasks of a job fit, with and without evictions
    #[command(
        after_help = "Examples:\n  covey report whatif more web\n  covey report whatif more etl.toml --set task.memory=1GiB"
    )]
    More {
        /// An existing job, or a job file (its name must contain a dot)
        #[arg(value_name = "JOB|FILE")]
        source: String,
        #[command(flatten)]
        options: FileOptions,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Nodes {
    /// Node names, or labels that select nodes
    #[arg(value_name = "NODE|KEY=VALUE", required = true)]
    pub(crate) nodes: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct FileOptions {
    /// Override a value of the file; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<DocumentOverride>,
    /// Let a job file read this path outside its folder; may be repeated
    #[arg(long, value_name = "PATH")]
    pub(crate) allow_read: Vec<std::path::PathBuf>,
    /// Owner of the file's job [default: you]
    #[arg(long, value_name = "OWNER", value_parser = crate::args::cell::parse_user_name)]
    pub(crate) owner: Option<String>,
}

fn node_count(text: &str) -> Result<u32, &'static str> {
    number_within(text, 1..=MAX_NEW_NODES, "must be a number of nodes from 1 to 1000")
}
