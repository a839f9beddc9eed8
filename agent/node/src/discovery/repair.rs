//! Restores what the node's network needs from its host, and reports what it cannot. `oci_network` has the list.

use std::{thread, time::Duration};

use agent_member::journal::Journal;
use ledger::level::LEVEL_2_1;
use oci_network::{Monitor, restore_docker_rules};

use crate::runner::Containers;

/// The kernel does not announce all changes, for example not those of timeouts.
const CHECK_INTERVAL: Duration = Duration::from_secs(20);
/// Limits the cost of a burst of changes, and of a program that keeps undoing the repair.
const MIN_PAUSE: Duration = Duration::from_millis(200);

/// Checks the host regularly and after each notification. Never returns.
pub(super) fn run(containers: &Containers, journal: &Journal) {
    let networks = &containers.networks;
    let mut monitor = Monitor::new().inspect_err(|error| tracing::warn!("{error}")).ok();
    // The first round covers any change that came before the monitor existed.
    let mut has_seen_change = true;
    let mut has_docker_failed = false;
    loop {
        let own = networks.restore();
        journal.warn_while("the network of tasks is damaged", own.as_ref().err());
        if let Ok(true) = own {
            let text = "another program had removed covey's packet rules (nftables); they have been restored";
            journal.node("rules_restored", text.to_string());
        }
        networks.restore_settings();
        // Until the ledger has this level, the node can return to a version whose rules do not pass the interlock.
        if containers.cell.state().level >= LEVEL_2_1 {
            let interlock = networks.restore_interlock();
            journal.warn_while("a flush of nftables would lift the network policy", interlock.as_ref().err());
        }

        let docker = restore_docker_rules(has_seen_change || has_docker_failed);
        has_docker_failed = docker.is_err();
        journal.warn_while("Docker's firewall may drop the packets of tasks", docker.as_ref().err());
        if let Ok(true) = docker {
            let text = "Docker's chain DOCKER-USER lacked the rules for covey's tasks; they have been added";
            journal.node("rules_restored", text.to_string());
        }

        thread::sleep(MIN_PAUSE);
        let seen = monitor.as_mut().and_then(|monitor| monitor.wait(CHECK_INTERVAL).ok());
        if seen.is_none() {
            thread::sleep(CHECK_INTERVAL);
        }
        has_seen_change = seen.unwrap_or(true);
    }
}
