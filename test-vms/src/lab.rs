//! Hosts on one machine, for `covey-lab`, end-to-end tests and benchmarks.
//!
//! A host has its own network, UTS and mount namespaces, which a sleeping process keeps alive, a cgroup in every
//! hierarchy that limits its CPU and memory, and a disk (a file system in a file). A veth pair connects it to a bridge
//! in the lab's own network namespace. All processes of a lab are in its cgroups and its namespaces end with them. So
//! removing a lab, even after a crash, means: kill the processes in its cgroups, then remove its cgroups and its files.

mod agent;
mod bare;
mod clock;
mod config;
mod cpu_priority;
mod delay;
mod disks;
mod emulator;
mod faults;
mod formation;
mod host;
mod namespaces;
mod network;
mod power;
mod router;
mod slow_disk;
mod state;
mod supervisor;
mod uplink;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::Value;

use crate::{Error, Result, cgroups::Cgroups, error::output_of};
use host::RunningHost;
use network::Network;
use state::{Files, Lock};

pub use config::{LabConfig, find_covey};
pub use delay::run_delay_line;
pub use emulator::MODULES;
pub use formation::{FormationTimes, voters_of};
pub use state::{Cut, Host, Limits, State};
pub use uplink::{Nat, Router, Uplink};

/// The combined CPU weight of all labs, as a multiple of one busy process. A lab stands in for several
/// machines, and if other processes slowed it down, its nodes would consider each other dead.
const CPU_WEIGHT: u64 = 10;

/// An existing lab. Every method reads the state from disk, so several processes can use one lab.
#[derive(Clone, Debug)]
pub struct Lab {
    name: String,
    files: Files,
    progress: fn(&str),
}

impl Lab {
    /// Creates a lab whose hosts are powered on, without agents.
    ///
    /// # Errors
    /// Fails if a lab of that name exists, or something cannot be created; in the second case everything is
    /// removed again.
    pub fn create(config: &LabConfig) -> Result<Self> {
        check_access(&config.name)?;
        let lab =
            Self { name: config.name.clone(), files: Files::of(&config.name), progress: config.progress };
        let lock = lab.files.create(&lab.name)?;
        let created = lab.create_hosts(config);
        drop(lock);
        if created.is_err() {
            // The first error is the one to report.
            let _ = Self::down(&lab.name);
        }
        created.map(|()| lab)
    }

    fn create_hosts(&self, config: &LabConfig) -> Result<()> {
        let cgroups = self.create_cgroups()?;
        let network = Network::create(&cgroups)?;
        let mut state = State {
            version: 1,
            binary: config.binary.clone(),
            covey_lab: config.covey_lab.clone(),
            config: config.agent_config.clone(),
            vms: config.vms,
            uplink: config.uplink,
            racks: config.racks.max(1) as usize,
            limits: config.limits,
            hosts: Default::default(),
            cuts: Vec::new(),
            loss: Default::default(),
            rate: Default::default(),
            delay: Default::default(),
            clock: Default::default(),
            slow_disk: Default::default(),
        };
        self.files.save(&state)?;
        let hosts: Vec<String> = (1..=config.hosts).map(|number| format!("h{number}")).collect();
        hosts.iter().try_for_each(|host| state.add_host(host, config.vms, config.uplink))?;
        self.boot_hosts(&mut state, &cgroups, &network, &hosts)
    }

    fn create_cgroups(&self) -> Result<Cgroups> {
        let labs = Cgroups::create(host::LABS_CGROUP);
        let lab = labs.and_then(|labs| {
            labs.set_cpu_weight(CPU_WEIGHT)?;
            labs.child(&self.name)
        });
        lab.map_err(Error::context("create the lab's cgroups"))
    }

    /// Opens the existing lab of that name.
    ///
    /// # Errors
    /// Fails if there is none.
    pub fn open(name: &str) -> Result<Self> {
        check_access(name)?;
        let lab = Self { name: name.to_owned(), files: Files::of(name), progress: |_| {} };
        lab.state().map(|_| lab)
    }

    /// Sets the callback for progress messages.
    pub fn with_progress(self, progress: fn(&str)) -> Self {
        Self { progress, ..self }
    }

    /// Removes everything that belongs to the lab of that name, also after a crash. Returns whether anything
    /// existed.
    ///
    /// # Errors
    /// Fails if a process does not end or a file cannot be removed.
    pub fn down(name: &str) -> Result<bool> {
        check_access(name)?;
        let files = Files::of(name);
        // Another command that holds the lock finishes first.
        let lock = match files.lock(name) {
            Ok(lock) => Some(lock),
            Err(Error::NoLab(_)) => None,
            Err(why) => return Err(why),
        };
        let cgroups = Cgroups::find(&host::lab_cgroup(name))?;
        let found = lock.is_some() || cgroups.exists();
        namespaces::destroy(&cgroups).map_err(Error::context(format!("remove lab `{name}`")))?;
        host::wait_disk_released(files.dir())?;
        if lock.is_some() {
            fs::remove_dir_all(files.dir()).map_err(Error::file("remove", files.dir()))?;
        }
        // The last lab also removes what all labs share. The directory of labs cannot be removed while it contains another one.
        let _all_labs = state::lock_all_labs()?;
        // This is expected to fail while another lab exists.
        let _ = fs::remove_dir(state::LABS_DIR);
        if !Path::new(state::LABS_DIR).exists() {
            Cgroups::find(host::LABS_CGROUP)?.remove_if_empty();
        }
        Ok(found)
    }

    /// The name of the lab and of its cell.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The stored state of the lab.
    ///
    /// # Errors
    /// Fails if the lab has been removed.
    pub fn state(&self) -> Result<State> {
        self.files.load(&self.name)
    }

    /// The names of the hosts, ordered by number.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Lab::state`].
    pub fn hosts(&self) -> Result<Vec<String>> {
        let mut hosts: Vec<String> = self.state()?.hosts.into_keys().collect();
        hosts.sort_by_key(|host| state::host_number(host).unwrap_or(u32::MAX));
        Ok(hosts)
    }

    /// The directory of a host's files on this machine, with `agent.log`. Its `data` directory is only visible on the
    /// host.
    pub fn dir(&self, host: &str) -> PathBuf {
        self.files.host(host)
    }

    /// A command on a host: in its namespaces and within its limits, with `covey` in its `PATH`.
    ///
    /// # Errors
    /// Fails if there is no such host, or it is powered off.
    pub fn exec(&self, host: &str, program: &str) -> Result<Command> {
        self.running_host(&self.state()?, host)?.command(program)
    }

    /// A command that sees what a host sees, but whose CPU and memory count as the caller's, not the host's.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Lab::exec`].
    pub fn exec_unlimited(&self, host: &str, program: &str) -> Result<Command> {
        self.running_host(&self.state()?, host)?.command_in(program, None)
    }

    /// Runs `covey` on a host and returns its output.
    ///
    /// # Errors
    /// Fails if the command fails. The error includes its output.
    pub fn covey(&self, host: &str, args: &[&str]) -> Result<String> {
        let mut covey = self.exec(host, "covey")?;
        output_of(covey.args(args)).map_err(Error::context(format!("run covey on host `{host}`")))
    }

    /// Runs `covey` with `--json` on a host and returns the parsed document.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Lab::covey`], and if the output is not JSON.
    pub fn json(&self, host: &str, args: &[&str]) -> Result<Value> {
        let stdout = self.covey(host, &[args, &["--json"]].concat())?;
        serde_json::from_str(&stdout).map_err(|why| no_json(host, &args.join(" "), &why.to_string(), &stdout))
    }

    /// The PID of a host's agent, if it runs. A virtual machine has its own PIDs.
    ///
    /// # Errors
    /// Fails if there is no such host, or it is powered off.
    pub fn agent_pid(&self, host: &str) -> Result<Option<i32>> {
        Ok(self.running_host(&self.state()?, host)?.agent_pid())
    }

    /// The PID of a process that has a host's namespaces as long as it is powered on.
    ///
    /// # Errors
    /// Fails if there is no such host, or it is powered off.
    pub fn holder_pid(&self, host: &str) -> Result<i32> {
        let holder = self.running_host(&self.state()?, host)?.namespaces.holder();
        holder.ok_or_else(|| Error::PoweredOff(host.to_owned()))
    }

    /// The PID of a process in the network namespace of the bridge, where all packets between hosts pass.
    ///
    /// # Errors
    /// Fails if the lab has been removed.
    pub fn bridge_pid(&self) -> Result<i32> {
        self.network()?.holder().ok_or_else(|| Error::NoLab(self.name.clone()))
    }

    /// All processes of a host. For a virtual machine these are the emulator and virtiofsd.
    ///
    /// # Errors
    /// Fails if there is no such host.
    pub fn processes(&self, host: &str) -> Result<Vec<i32>> {
        self.host_state(&self.state()?, host)?;
        Ok(self.cgroups()?.existing_child(host).processes())
    }

    /// The PIDs and command lines (as in `/proc/PID/cmdline`) of a host's processes; none if it is powered
    /// off. A virtual machine has its own PIDs, and its kernel threads are left out.
    ///
    /// # Errors
    /// Fails if there is no such host, or a virtual machine does not respond.
    pub fn command_lines(&self, host: &str) -> Result<Vec<(i32, Vec<u8>)>> {
        let state = self.state()?;
        match self.host_state(&state, host)?.power {
            true => self.running_host(&state, host)?.command_lines(),
            false => Ok(Vec::new()),
        }
    }

    /// Locks the lab and reads its current state.
    fn lock_state(&self) -> Result<(Lock, State)> {
        let lock = self.files.lock(&self.name)?;
        if !lock.is_current(&self.files) {
            return Err(Error::NoLab(self.name.clone()));
        }
        Ok((lock, self.state()?))
    }

    /// The cgroups that contain all hosts.
    ///
    /// # Errors
    /// Fails if the machine's cgroup hierarchies cannot be read.
    pub fn cgroups(&self) -> Result<Cgroups> {
        Cgroups::find(&host::lab_cgroup(&self.name))
    }

    fn network(&self) -> Result<Network> {
        Ok(Network::existing(&self.cgroups()?))
    }

    fn host_state<'a>(&self, state: &'a State, host: &str) -> Result<&'a Host> {
        state.hosts.get(host).ok_or_else(|| {
            let hosts = state.hosts.keys().cloned().collect::<Vec<_>>().join(", ");
            Error::Missing(format!("lab `{}` has no host `{host}`; it has {hosts}", self.name))
        })
    }

    fn running_host(&self, state: &State, host: &str) -> Result<RunningHost> {
        let known = self.host_state(state, host)?;
        if !known.power {
            return Err(Error::PoweredOff(host.to_owned()));
        }
        Ok(RunningHost::find(&self.cgroups()?, &self.files, host, known.vm))
    }
}

/// The directory of a lab's files.
pub fn directory(lab: &str) -> PathBuf {
    Files::of(lab).dir().to_path_buf()
}

fn no_json(host: &str, args: &str, why: &str, output: &str) -> Error {
    Error::Missing(format!(
        "`covey {args} --json` on host `{host}` did not print valid JSON ({why}): {output}"
    ))
}

fn check_access(lab: &str) -> Result<()> {
    state::check_name(lab)?;
    if nix::unistd::geteuid().is_root() { Ok(()) } else { Err(Error::NotRoot) }
}
