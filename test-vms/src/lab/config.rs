//! The configuration of a new lab, and the binaries that its hosts run.

use std::path::{Path, PathBuf};

use super::{Limits, Uplink};
use crate::{Error, Result};

/// The configuration of a new lab.
#[derive(Clone, Debug)]
pub struct LabConfig {
    /// Name of the lab and of its cell.
    pub name: String,
    /// Number of hosts, which are called `h1` to `hN`.
    pub hosts: u32,
    /// Number of racks; hosts are assigned to `r1` to `rR` in turn.
    pub racks: u32,
    /// Limits of each host.
    pub limits: Limits,
    /// The covey binary of the hosts.
    pub binary: PathBuf,
    /// Configuration file of all agents. Not for virtual machines, which do not see it.
    pub agent_config: Option<PathBuf>,
    /// Whether the hosts are virtual machines.
    pub vms: bool,
    /// How the hosts are connected.
    pub uplink: Uplink,
    /// The covey-lab binary, which every virtual machine runs as its first process.
    pub covey_lab: PathBuf,
    /// Receives progress messages.
    pub progress: fn(&str),
}

impl LabConfig {
    /// The defaults of `covey-lab up`: 4 CPUs, 4 GiB of memory and 2 GiB of disk for each host.
    pub fn new(name: &str, hosts: u32, binary: PathBuf) -> Self {
        let limits = Limits { cpu_milli: 4000, memory_bytes: 4 << 30, disk_bytes: 2 << 30 };
        let covey_lab = find_covey_lab(&binary);
        Self {
            name: name.to_owned(),
            hosts,
            racks: 1,
            limits,
            binary,
            agent_config: None,
            vms: false,
            uplink: Uplink::Ipv4,
            covey_lab,
            progress: |_| {},
        }
    }

    /// The defaults for virtual machines: 2 CPUs, which one thread of this machine emulates, and 1 GiB of memory.
    pub fn with_vms(name: &str, hosts: u32, binary: PathBuf) -> Self {
        let limits = Limits { cpu_milli: 2000, memory_bytes: 1 << 30, disk_bytes: 2 << 30 };
        Self { limits, vms: true, ..Self::new(name, hosts, binary) }
    }
}

/// The covey-lab binary: the running program if it is covey-lab, else the one in the directory of `covey`.
fn find_covey_lab(covey: &Path) -> PathBuf {
    let runs =
        std::env::current_exe().ok().filter(|runs| runs.file_name().is_some_and(|name| name == "covey-lab"));
    runs.unwrap_or_else(|| covey.with_file_name("covey-lab"))
}

/// The covey binary for a lab's hosts: `given`, else `$COVEY`, else the one in the directory of the running
/// program.
///
/// # Errors
/// Fails if the binary does not exist.
pub fn find_covey(given: Option<&Path>) -> Result<PathBuf> {
    let beside = || Some(std::env::current_exe().ok()?.parent()?.join("covey"));
    let path =
        given.map(Path::to_path_buf).or_else(|| std::env::var_os("COVEY").map(PathBuf::from)).or_else(beside);
    let path = path.unwrap_or_else(|| PathBuf::from("covey"));
    path.canonicalize().map_err(|why| {
        Error::Missing(format!(
            "there is no covey binary at {}: {why}; build it with `make build`, or set --binary or COVEY",
            path.display()
        ))
    })
}
