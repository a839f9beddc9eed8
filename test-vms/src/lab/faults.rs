//! Faults of disks and of the network. The rules for nft(8) and tc(8) apply to the ports of the lab's bridge, so they drop
//! packets between hosts whatever the protocol.

use std::slice;

use super::{Cut, Error, Lab, Result, State, Uplink, delay};
use crate::error::output_of;

impl Lab {
    /// Drops all packets from one set of hosts to another; in both directions unless `one_way`. Several cuts
    /// can be in force.
    ///
    /// # Errors
    /// Fails if there is no such host, or a host is in both sets.
    pub fn cut(&self, from: &[&str], to: &[&str], one_way: bool) -> Result<()> {
        if let Some(both) = from.iter().find(|host| to.contains(host)) {
            return Err(Error::CutFromItself((*both).to_owned()));
        }
        self.change_faults(from.iter().chain(to), |state| {
            let owned = |hosts: &[&str]| hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>();
            state.cuts.push(Cut { from: owned(from), to: owned(to) });
            if !one_way {
                state.cuts.push(Cut { from: owned(to), to: owned(from) });
            }
        })
    }

    /// Removes all cuts.
    ///
    /// # Errors
    /// Fails if the network rules cannot be set.
    pub fn heal(&self) -> Result<()> {
        self.change_faults(&[], |state| state.cuts.clear())
    }

    /// Drops a percentage of the packets that a host sends and receives; 0 removes the fault.
    ///
    /// # Errors
    /// Fails if there is no such host, or the percentage is invalid.
    pub fn set_packet_loss(&self, host: &str, percent: f64) -> Result<()> {
        if !(0.0..=100.0).contains(&percent) {
            return Err(Error::BadPercent(percent));
        }
        self.change_faults(&[host], |state| {
            state.loss.remove(host);
            if percent > 0.0 {
                state.loss.insert(host.to_owned(), percent);
            }
        })
    }

    /// Limits what a host sends and what it receives to `mbit` Mbit/s each; 0 removes the limit.
    ///
    /// # Errors
    /// Fails if there is no such host, or the kernel has no token bucket filter.
    pub fn set_bandwidth(&self, host: &str, mbit: u32) -> Result<()> {
        let (_lock, mut state) = self.lock_state()?;
        state.rate.remove(host);
        if mbit > 0 {
            state.rate.insert(host.to_owned(), mbit);
        }
        if self.host_state(&state, host)?.power {
            let machine = self.running_host(&state, host)?;
            self.network()?.limit_bandwidth(host, &machine.namespaces, state.rate.get(host).copied())?;
        }
        self.files.save(&state)
    }

    /// Fills the disk that holds a host's data directory.
    ///
    /// # Errors
    /// Fails if there is no such host, or it is powered off.
    pub fn fill_disk(&self, host: &str) -> Result<()> {
        // `cat` fills the space that the file system withholds from `fallocate`.
        self.on_disk(
            host,
            "fallocate -l $(df -B1 --output=avail . | tail -n 1) filler; ! cat /dev/zero >> filler",
        )
    }

    /// Undoes [`Lab::fill_disk`].
    ///
    /// # Errors
    /// Fails if the disk was not filled.
    pub fn free_disk(&self, host: &str) -> Result<()> {
        self.on_disk(host, "rm filler")
    }

    /// Runs a script in the data directory of a host.
    fn on_disk(&self, host: &str, script: &str) -> Result<()> {
        let mut shell = self.exec(host, "sh")?;
        shell.args(["-c", &format!("cd \"$0\" || exit; {script}")]).arg(self.dir(host).join("data"));
        output_of(&mut shell).map(drop)
    }

    fn change_faults<'a>(
        &self,
        hosts: impl IntoIterator<Item = &'a &'a str>,
        change: impl FnOnce(&mut State),
    ) -> Result<()> {
        let (_lock, mut state) = self.lock_state()?;
        hosts.into_iter().try_for_each(|host| self.host_state(&state, host).map(drop))?;
        change(&mut state);
        self.network()?.apply_faults(&state)?;
        self.files.save(&state)
    }
}

/// The complete rule set for nft(8), which applies it in one transaction.
pub(super) fn nft_rules(state: &State) -> String {
    let mut rules = String::from(
        "flush ruleset\ntable bridge faults {\n  chain forward {\n    type filter hook forward priority 0; policy accept;\n",
    );
    for (name, host) in &state.hosts {
        if matches!(host.uplink, Uplink::Nat(_)) {
            // This stands in for the provider's router: a packet with TTL 2 passes the home's router and then expires.
            rules.push_str(&format!("    iifname {} ip ttl 1 drop\n", nft_set(slice::from_ref(name))));
        }
    }
    for cut in &state.cuts {
        rules.push_str(&format!("    iifname {} oifname {} drop\n", nft_set(&cut.from), nft_set(&cut.to)));
    }
    for (host, percent) in &state.loss {
        // In hundredths of a percent. Not every kernel has netem, but nftables is always needed.
        let share = (percent * 100.0).round() as u32;
        let chance =
            if share < 10_000 { format!("numgen random mod 10000 < {share} ") } else { String::new() };
        for way in ["iifname", "oifname"] {
            rules.push_str(&format!("    {way} {} {chance}drop\n", nft_set(slice::from_ref(host))));
        }
    }
    rules.push_str("  }\n}\n");
    rules
}

/// The bridge ports of hosts, with or without a delay line.
fn nft_set(hosts: &[String]) -> String {
    let quoted: Vec<String> =
        hosts.iter().map(|host| format!("\"{host}\", \"{}\"", delay::port_name(host))).collect();
    format!("{{ {} }}", quoted.join(", "))
}

/// The arguments of `tc qdisc` after the device: a token bucket, or the kernel's default queue.
pub(super) fn qdisc_args(mbit: Option<u32>) -> Vec<String> {
    let Some(mbit) = mbit else { return vec!["noqueue".to_owned()] };
    // The data that arrives in 10 ms, the longest tick of a kernel, but at least one large segment.
    let burst = (u64::from(mbit) * 1_000_000 / 8 / 100).max(64 * 1024);
    ["tbf", "rate", &format!("{mbit}mbit"), "burst", &burst.to_string(), "latency", "50ms"]
        .map(str::to_owned)
        .to_vec()
}
