//! `covey cell recover`.

use std::time::SystemTime;

use api::documents::cell::recovery::{Recovered, Resolved};

use crate::output::{first_names, joined, text, units::age};

/// Node lists are truncated to this length.
const MAX_LISTED_NODES: usize = 10;

/// What a recovery has done, or would do.
pub(crate) fn recovered(done: &Recovered) -> String {
    let mut all = match done.generation {
        Some(_) => format!("recovered the cell {}\n", text(&done.cell)),
        None => format!("the cell {} has no majority, and can be recovered\n", text(&done.cell)),
    };
    let mut line = |name: &str, value: String| all.push_str(&format!("  {name:<12} {value}\n"));
    let node = text(&done.copy_of);
    let ago = age(&done.last_change, SystemTime::now());
    line("ledger", format!("the copy of {node}; last change {ago}, at {}", text(&done.last_change)));
    for (name, nodes) in [("reached", &done.heard), ("unreachable", &done.unheard), ("off", &done.off)] {
        if !nodes.is_empty() {
            line(name, first_names(nodes, MAX_LISTED_NODES));
        }
    }
    all.push_str(
        "Later changes are missing. If a node returns with some, they are held: see `covey cell doctor`.\n",
    );
    if !done.unheard.is_empty() {
        all.push_str(match done.generation {
            Some(_) => "Strict singletons wait for the unreachable nodes. If they are off: covey cell recover --off NODE,…\n\
                        Writes to mirrored volumes can wait for them too.\n",
            None => "If the unreachable nodes still run behind a network partition, tasks run twice until it ends.\n",
        });
    }
    if !done.off.is_empty() {
        all.push_str("Keep the nodes that are off from starting until they can reach this cell.\n");
    }
    match &done.command {
        Some(command) => all.push_str(&format!(
            "The cell has a new authority. Users must log in again. Run this on each other node:\n  {}\n",
            text(command)
        )),
        None if done.new_authority => {
            all.push_str("The cell gets a new authority: each other node needs a command, and users must log in again.\n");
        }
        None => {}
    }
    if !done.lost_secrets.is_empty() {
        all.push_str(
            "Only the old authority could read these secrets. Running tasks keep them; set each again:\n",
        );
        all.extend(
            done.lost_secrets.iter().map(|name| format!("  covey secret set {} < FILE\n", text(name))),
        );
    }
    all
}

/// The nodes that an operator has declared off after a recovery.
pub(crate) fn resolved(done: &Resolved) -> String {
    let names = joined(&done.names, ", ");
    let unheard = first_names(&done.unheard, MAX_LISTED_NODES);
    if unheard.is_empty() {
        return format!("{names}: off; strict singletons wait for no node");
    }
    format!("{names}: off; strict singletons still wait for {unheard}")
}
