//! Adding hosts, and powering hosts and agents on and off.

use std::{
    net::Ipv4Addr,
    process::Stdio,
    thread::sleep,
    time::{Duration, Instant},
};

use super::{Error, Lab, Result, State, Uplink, emulator, host::RunningHost, network::Network};
use crate::{cgroups::Cgroups, error::output_of, threads::in_parallel};

impl Lab {
    /// Kills a host's agent with SIGKILL; its containers keep running.
    ///
    /// # Errors
    /// Fails if no agent runs.
    pub fn kill_agent(&self, host: &str) -> Result<()> {
        self.running_host(&self.state()?, host)?.kill_agent()
    }

    /// Powers a host off: disconnects its network, then kills all its processes simultaneously.
    ///
    /// # Errors
    /// Fails if the host is powered off already, or a process does not end.
    pub fn crash(&self, host: &str) -> Result<()> {
        let (_lock, mut state) = self.lock_state()?;
        let machine = self.running_host(&state, host)?;
        let network = self.network()?;
        network.disconnect(host)?;
        machine.power_off()?;
        network.remove_port(host)?;
        if let Some(host) = state.hosts.get_mut(host) {
            host.power = false;
        }
        self.files.save(&state)
    }

    /// Shuts a host down as systemd would with covey's packaged unit. It runs `covey node shutdown`, sends
    /// SIGTERM to the agent and then to all remaining processes, and powers off.
    ///
    /// # Errors
    /// Fails if the host is already powered off, or its agent cannot stop the tasks.
    pub fn shut_down(&self, host: &str) -> Result<()> {
        let machine = self.running_host(&self.state()?, host)?;
        machine.stop_supervisor()?;
        if let Some(agent) = machine.agent_pid() {
            self.covey(host, &["node", "shutdown"])?;
            machine.terminate(&[agent])?;
        }
        machine.terminate(&machine.agent_cgroup_processes()?)?;
        if machine.is_vm {
            output_of(machine.command("sync")?.stdin(Stdio::null()))?;
        }
        self.crash(host)
    }

    /// Shuts a host down, leaves it off for the time `down`, and boots it.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Lab::shut_down`] and [`Lab::boot`].
    pub fn reboot(&self, host: &str, down: Duration) -> Result<()> {
        self.shut_down(host)?;
        sleep(down);
        if self.has_own_files(host) {
            return self.power_on(host, None);
        }
        self.boot(host, None)?;
        self.wait_agent_answers(host)
    }

    /// Powers a host on, with the same disk, an empty `/run`, and the previous address unless a new one is
    /// given. Does not start the agent.
    ///
    /// # Errors
    /// Fails if the host is powered on already, or does not boot.
    pub fn power_on(&self, host: &str, addr: Option<Ipv4Addr>) -> Result<()> {
        let (_lock, mut state) = self.lock_state()?;
        if self.host_state(&state, host)?.power {
            return Err(Error::PoweredOn(host.to_owned()));
        }
        if let Some(addr) = addr {
            state.check_address(host, addr)?;
            state.hosts.entry(host.to_owned()).and_modify(|known| known.addr = addr);
        }
        self.boot_hosts(&mut state, &self.cgroups()?, &self.network()?, &[host.to_owned()])
    }

    /// Powers on all hosts that are off, in parallel. Does not start the agents.
    ///
    /// # Errors
    /// Fails if a host does not boot.
    pub fn power_on_all(&self) -> Result<()> {
        let (_lock, mut state) = self.lock_state()?;
        let off = state.hosts.iter().filter(|(_, host)| !host.power).map(|(name, _)| name.clone());
        let off: Vec<String> = off.collect();
        self.boot_hosts(&mut state, &self.cgroups()?, &self.network()?, &off)
    }

    /// Adds a host of the lab's kind, without an agent.
    ///
    /// # Errors
    /// Fails if the host exists, or cannot be created.
    pub fn add_host(&self, host: &str) -> Result<()> {
        self.create_host(host, self.state()?.vms)
    }

    /// Adds a host without an agent. `is_vm` makes it a virtual machine.
    ///
    /// # Errors
    /// Fails if the host exists or cannot be created.
    pub fn create_host(&self, host: &str, is_vm: bool) -> Result<()> {
        self.create_host_with(host, is_vm, self.state()?.uplink)
    }

    /// Like [`Lab::create_host`], for a host that is connected in the given way.
    ///
    /// # Errors
    /// Fails if the host exists or cannot be created.
    pub fn create_host_with(&self, host: &str, is_vm: bool, uplink: Uplink) -> Result<()> {
        let (_lock, mut state) = self.lock_state()?;
        if state.hosts.contains_key(host) {
            return Err(Error::Missing(format!("lab `{}` already has a host `{host}`", self.name)));
        }
        state.add_host(host, is_vm, uplink)?;
        self.boot_hosts(&mut state, &self.cgroups()?, &self.network()?, &[host.to_owned()])
    }

    /// Boots hosts that are in the state, in parallel.
    pub(super) fn boot_hosts(
        &self,
        state: &mut State,
        cgroups: &Cgroups,
        network: &Network,
        names: &[String],
    ) -> Result<()> {
        self.files.save(state)?;
        let seen: &State = state;
        let vms = names.iter().filter(|name| seen.hosts.get(*name).is_some_and(|host| host.vm)).count();
        if vms > 0 {
            emulator::prepare_initramfs(&self.files, &seen.covey_lab, self.progress)?;
            (self.progress)(&format!(
                "booting {vms} virtual machines; each takes about 5 seconds of CPU time"
            ));
        }
        let begun = Instant::now();
        let boot = |name: &String| -> Result<()> {
            let host = self.host_state(seen, name)?;
            let machine = RunningHost::boot(cgroups, &self.files, name, seen.limits, host.vm)?;
            // A host keeps the binary that it was given with `start --binary`.
            if !machine.covey().exists() {
                machine.install_covey(&seen.binary)?;
                machine.install_hello()?;
            }
            network.connect(name, host, &machine.namespaces)?;
            if matches!(host.uplink, Uplink::Nat(_)) {
                // The bridge has a rule for each router.
                network.apply_faults(seen)?;
            }
            if seen.delay.contains_key(name) {
                self.apply_delay(seen, name)?;
            }
            machine.apply_clock(seen)?;
            self.apply_slow_disk(seen, &machine)?;
            if let Some(mbit) = seen.rate.get(name) {
                network.limit_bandwidth(name, &machine.namespaces, Some(*mbit))?;
            }
            if host.vm {
                machine.start_vm(&self.files, host, seen.limits, &seen.covey_lab)?;
                (self.progress)(&format!("{name} has booted after {:.1} s", begun.elapsed().as_secs_f64()));
            }
            Ok(())
        };
        let booted: Vec<Result<()>> = in_parallel(names, boot);
        for (name, booted) in names.iter().zip(&booted) {
            if booted.is_err() {
                // Remove an incomplete host. The first error is the one to report.
                let _ = RunningHost::find(cgroups, &self.files, name, false).power_off();
                // The same goes for its port and its router.
                let _ = network.remove_port(name);
            }
            if let Some(host) = state.hosts.get_mut(name) {
                host.power = booted.is_ok();
            }
        }
        self.files.save(state)?;
        // Without its own files, `covey init` on such a host would change this machine.
        for (name, booted) in names.iter().zip(&booted) {
            if booted.is_ok() && self.has_own_files(name) {
                self.give_own_files(name)?;
            }
        }
        booted.into_iter().collect()
    }
}
