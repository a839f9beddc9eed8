//! The command line and the texts of `--help`.

use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use test_vms::lab::Nat;

use crate::simulate::Simulate;
use crate::units;

const TOUR: &str = "\
Creates hosts on this machine, with an agent on each and one covey cell, for tests and experiments
with failures. Needs root, except for `simulate`.

Examples:
  covey-lab up --hosts 5                   create hosts h1 to h5 and form a cell
  covey-lab exec h2 -- covey node ls       run a command on a host; covey uses that host's agent
  covey-lab crash h3                       power off: agent, containers and network end at once
  covey-lab boot h3                        power on: same disk, empty /run
  covey-lab reboot h3 --down 10            shut down in order, and boot 10 seconds later
  covey-lab cut h1,h2 h3,h4,h5             split the network, until covey-lab heal
  covey-lab delay h4 100                   add 200 ms to each round trip to h4
  covey-lab add h6 --nat                   add a host behind a home router
  covey-lab down                           remove everything
  covey-lab up --vm --hosts 3              the same with virtual machines; takes about a minute

A host has its own network, host name, mounts, /run, /srv, disk and cgroups, with limits on CPU and
memory. It shares the kernel and all other files with this machine. A virtual machine also has its
own kernel, a stock Debian one, with cgroup v2 only.";

/// Create hosts on this machine
#[derive(Debug, Parser)]
#[command(name = "covey-lab", version, about = TOUR, max_term_width = 120)]
#[command(
    after_help = "Exit codes: 0 success, 1 failure, 2 invalid arguments; `exec` exits with the command's exit code, or with \
                      125 if the command could not be run. Files are in /var/lib/covey-lab/NAME: the log of each agent is \
                      HOST/agent.log, the console of a virtual machine is HOST/console.log."
)]
pub(crate) struct Cli {
    /// Name of the lab, and of its cell
    #[arg(long, global = true, default_value = "lab", value_name = "LAB")]
    pub(crate) name: String,
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    Up(Up),
    /// Show the hosts, their agents and the network faults
    Status {
        /// Print the result as one JSON document
        #[arg(long)]
        json: bool,
    },
    Add(Add),
    Simulate(Simulate),
    /// Remove the lab and everything that belongs to it, also after a crash or an interrupted `up`
    Down,
    /// Run a command on a host, in the directory /
    #[command(after_help = "Example: covey-lab exec h2 -- covey node ls --json")]
    Exec {
        /// Name of the host: h1, h2 …
        host: String,
        /// The command and its arguments
        #[arg(last = true, required = true, value_name = "CMD")]
        command: Vec<String>,
    },
    /// Kill a host's agent with SIGKILL, until `start`; its containers keep running
    Kill {
        /// Name of the host: h1, h2 …
        host: String,
    },
    /// Start a host's agent again
    #[command(after_help = "Example (upgrade): covey-lab kill h2 && covey-lab start h2 --binary ./new/covey")]
    Start {
        /// Name of the host: h1, h2 …
        host: String,
        /// Use this `covey` binary on the host from now on
        #[arg(long, value_name = "PATH")]
        binary: Option<PathBuf>,
    },
    /// Power a host off: agent, shims, containers and network end at once
    ///
    /// A virtual machine loses all data that its kernel has not written to the disk. For other hosts the page cache
    /// survives.
    Crash {
        /// Name of the host: h1, h2 …
        host: String,
    },
    /// Power a host on and start its agent: same disk, empty /run
    Boot {
        /// Name of the host: h1, h2 …
        host: String,
        /// New address of the host, from 10.77.0.0/16 [default: the previous address]
        #[arg(long, value_name = "IP")]
        addr: Option<Ipv4Addr>,
    },
    /// Shut a host down as systemd would, and boot it again
    ///
    /// As with covey's packaged unit, the agent first stops its tasks (`covey node shutdown`). Then the agent
    /// gets SIGTERM, followed by all remaining processes, and the host powers off.
    #[command(after_help = "Example: covey-lab reboot h3 --down 10")]
    Reboot {
        /// Name of the host: h1, h2 …
        host: String,
        /// How long the host stays off
        #[arg(long, value_name = "SECONDS", default_value = "0")]
        down: u64,
    },
    /// Save a copy of a host's disk, as a hypervisor does
    ///
    /// The host may be running or powered off. Each host has one snapshot, so this replaces the previous one.
    #[command(after_help = "Example: covey-lab snapshot h3")]
    Snapshot {
        /// Name of the host: h1, h2 …
        host: String,
    },
    /// Power a host off, and put its disk back to the snapshot
    ///
    /// The host stays off until `boot`. You can revert to the same snapshot again.
    #[command(after_help = "Example: covey-lab revert h3 && covey-lab boot h3")]
    Revert {
        /// Name of the host: h1, h2 …
        host: String,
    },
    /// Make a host's disk read-only until its next boot, as ext4 does after an error
    #[command(after_help = "Example: covey-lab fail-disk h3")]
    FailDisk {
        /// Name of the host: h1, h2 …
        host: String,
    },
    /// Drop all packets between two sets of hosts; several cuts can be in force
    #[command(after_help = "Example: covey-lab cut h1,h2 h3,h4,h5")]
    Cut {
        /// First set of hosts, separated by commas
        #[arg(value_name = "A,B")]
        from: String,
        /// Second set of hosts, separated by commas
        #[arg(value_name = "C,D,E")]
        to: String,
        /// Drop only packets from the first set to the second
        #[arg(long)]
        one_way: bool,
    },
    /// Remove all cuts
    Heal,
    /// Drop a percentage of the packets that a host sends and receives
    ///
    /// The loss applies to each packet independently, so a request with its response is lost about twice as often.
    #[command(after_help = "Example: covey-lab loss h3 5")]
    Loss {
        /// Name of the host: h1, h2 …
        host: String,
        /// Percentage from 0 (no loss) to 100; fractions are allowed
        percent: f64,
    },
    /// Limit a host's bandwidth in each direction
    #[command(after_help = "Example: covey-lab rate h3 10")]
    Rate {
        /// Name of the host: h1, h2 …
        host: String,
        /// Limit in Mbit/s; 0 removes the limit
        mbit: u32,
    },
    /// Delay a host's packets in each direction
    ///
    /// A round trip to the host takes twice the delay longer. If both hosts have a delay, the delays add up.
    #[command(after_help = "Example: covey-lab delay h3 100 --loss 1")]
    Delay {
        /// Name of the host: h1, h2 …
        host: String,
        /// Delay in milliseconds; 0 removes the delay
        ms: u32,
        /// Also drop this percentage of the packets, until `covey-lab loss HOST 0`
        #[arg(long, value_name = "PERCENT")]
        loss: Option<f64>,
    },
    /// Make the wall clock of a host wrong
    ///
    /// Only covey's agent sees the wrong clock. Tasks and other programs keep the true time.
    #[command(after_help = "Example: covey-lab clock h1 -3600")]
    Clock {
        /// Name of the host: h1, h2 …
        host: String,
        /// Seconds ahead of the true time, or behind it if negative; 0 corrects the clock
        #[arg(allow_negative_numbers = true)]
        seconds: i64,
    },
    /// Delay each disk flush of a host's agent
    ///
    /// This uses strace, which also slows down the agent's other system calls a little. Tasks are not affected.
    #[command(after_help = "Example: covey-lab slow-disk h3 500")]
    SlowDisk {
        /// Name of the host: h1, h2 …
        host: String,
        /// Delay in milliseconds; 0 removes the delay
        ms: u32,
    },
    /// Give a host's router a new outer address
    #[command(after_help = "Example: covey-lab readdress h6 10.77.1.6")]
    Readdress {
        /// Name of a host that was added with --nat
        host: String,
        /// New address, from 10.77.0.0/16
        #[arg(value_name = "IP")]
        addr: Ipv4Addr,
    },
    /// Copy frames between the TAP devices on stdin and stdout, with a delay
    #[command(hide = true)]
    DelayLine {
        /// The file that contains the delay
        setting: PathBuf,
    },
    /// Delay the flushes of each agent that runs on a host
    #[command(hide = true)]
    DelayFlushes {
        /// Name of the host: h1, h2 …
        host: String,
        /// Delay in milliseconds
        ms: u32,
    },
    /// The first process of a virtual machine
    #[command(hide = true)]
    Guest {
        /// Directory of the host's files
        dir: PathBuf,
    },
    /// Restart a host's agent whenever it exits
    #[command(hide = true)]
    Supervise {
        /// Name of the host
        host: String,
        /// The agent's arguments
        #[arg(last = true)]
        args: Vec<String>,
    },
    /// Run a command in the virtual machine of the current network namespace
    #[command(hide = true)]
    PassOn {
        /// The command and its arguments
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Load an image (an OCI layout or a docker archive) into the cell
    Image {
        /// Directory of an OCI layout, or an archive
        file: PathBuf,
    },
}

/// Add a host and join its agent to the cell
#[derive(Debug, Args)]
#[command(after_help = "Example: covey-lab add h6 --nat random")]
pub(crate) struct Add {
    /// Name of the new host: h1, h2 …
    pub(crate) host: String,
    /// Create a virtual machine, whatever the kind of the other hosts
    #[arg(long, conflicts_with_all = ["nat", "ipv6_only", "bare"])]
    pub(crate) vm: bool,
    /// Put the host behind its own masquerading router [default kind: ordinary]
    #[arg(long, value_name = "KIND", value_enum, num_args = 0..=1, default_missing_value = "ordinary")]
    pub(crate) nat: Option<Nat>,
    /// Give the host the private address 192.168.N.2, which other hosts may have too [default: the host's number]
    #[arg(long, value_name = "N", requires = "nat")]
    pub(crate) subnet: Option<u8>,
    /// Give the host only an IPv6 address; the lab must have been created with `up --ipv6`
    #[arg(long, conflicts_with = "nat")]
    pub(crate) ipv6_only: bool,
    /// Create only the host, for `covey init` and `covey join`
    #[arg(long)]
    pub(crate) bare: bool,
}

/// Create hosts h1 to hN with an agent on each, and form one cell
///
/// Returns when all nodes see each other alive, a placer leads and the cell has all its voters; prints how long that
/// took.
#[derive(Debug, Args)]
#[command(after_help = "Example: covey-lab up --hosts 5 --racks 3 --memory 512MiB")]
pub(crate) struct Up {
    /// Number of hosts
    #[arg(long, value_name = "N", value_parser = units::count)]
    pub(crate) hosts: u32,
    /// Number of racks; hosts are assigned to r1 to rR in turn, as the label `rack`
    #[arg(long, value_name = "R", default_value = "1", value_parser = units::count)]
    pub(crate) racks: u32,
    /// CPUs of each host [default: 4; with --vm: 2]
    ///
    /// The CPUs of a virtual machine are emulated by a single thread.
    #[arg(long, value_name = "CPUS", value_parser = units::cpu_milli)]
    pub(crate) cpu: Option<u64>,
    /// Memory of each host [default: 4GiB; with --vm: 1GiB]
    #[arg(long, value_name = "BYTES", value_parser = units::bytes)]
    pub(crate) memory: Option<u64>,
    /// Size of each host's data directory; only used space occupies this machine's disk
    #[arg(long, value_name = "BYTES", default_value = "2GiB", value_parser = units::bytes)]
    pub(crate) disk: u64,
    /// The covey binary [default: $COVEY, else `covey` in the directory of covey-lab]
    #[arg(long, value_name = "PATH")]
    pub(crate) binary: Option<PathBuf>,
    /// Configuration file for all agents; see `covey node agent --help`
    #[arg(long, value_name = "FILE", conflicts_with = "vm")]
    pub(crate) config: Option<PathBuf>,
    /// Create virtual machines: a stock Debian kernel under software emulation, cgroup v2 only, and a disk that loses
    /// unsynced data on power off
    ///
    /// Each machine takes about 5 seconds of CPU time to boot and is at least ten times slower than a host without
    /// --vm. Needs busybox-static. Downloads the emulator and the kernel from Debian once, into ~/.cache/covey.
    #[arg(long)]
    pub(crate) vm: bool,
    /// Give each host an IPv6 address from fd77::/64 as well
    #[arg(long, conflicts_with = "vm")]
    pub(crate) ipv6: bool,
    /// Create only the hosts, for `covey init` and `covey join`: each has its own /etc, /usr and /var until it is powered off
    #[arg(long)]
    pub(crate) bare: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn command_line_is_valid() {
        Cli::command().debug_assert();
    }
}
