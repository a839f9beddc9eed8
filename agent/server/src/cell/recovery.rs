//! An operator's decisions after a recovery: which nodes are off, and which held changes to adopt or drop.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use agent_control::{
    recovery::{self, reports::held_jobs},
    roster,
};
use agent_core::cell::recovery::names;
use agent_member::{cell::Cell, journal::of_cell};
use api::{documents::cell::recovery::Resolved, recovery::Resolution};
use ledger::{Command, Ledger, RecoveryStep};
use model::{error::Refusal, ids::NodeId};
use wire::peer_request::ask;

use crate::request::{connection::Decided, context::Context};

/// The timeout for pinging a node that was declared off.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// Commits an operator's decision about the named nodes or changes. With `all`, the decision covers every
/// held change.
pub(crate) async fn resolve(
    cx: &Context<'_>,
    verb: Resolution,
    given: &[String],
    all: bool,
) -> Decided<Resolved> {
    let tasks = held_jobs(cx.cell, cx.placer).await;
    let ledger = cx.ledger();
    let is_repeated = ledger.previous_answer(&cx.stamp).is_some();
    let (decided, step) = match verb {
        Resolution::Off => {
            let find = |name: &String| match name.parse() {
                Ok(id) if ledger.unheard().contains(&id) => Ok(id),
                _ => roster::find_node(&ledger, name),
            };
            let nodes = given.iter().map(find).collect::<Result<BTreeSet<_>, _>>()?;
            if !is_repeated && !ledger.recoveries.is_empty() {
                check_off(cx.cell, &nodes).await?;
            }
            (names(&ledger, nodes.iter().copied()), RecoveryStep::Off(nodes))
        }
        Resolution::Adopt | Resolution::Drop => {
            let adopt = verb == Resolution::Adopt;
            let tasks: BTreeMap<String, _> =
                tasks.into_iter().map(|(job, uids)| (job.to_string(), uids)).collect();
            let full = |name: &String| {
                if name.contains(['/', ':']) { name.clone() } else { format!("{}/{name}", cx.by()) }
            };
            let mut names: BTreeSet<String> = given.iter().map(full).collect();
            if all {
                names.extend(ledger.recoveries.held.keys().chain(tasks.keys().filter(|_| !adopt)).cloned());
            }
            if !is_repeated {
                names
                    .iter()
                    .try_for_each(|name| check_held(&ledger, name, tasks.contains_key(name), adopt))?;
            }
            let jobs = names.iter().filter_map(|name| tasks.get(name)).flatten().copied().collect();
            (names.iter().cloned().collect(), RecoveryStep::Decide { names, adopt, jobs })
        }
    };
    drop(ledger);
    let (kind, did) = match verb {
        Resolution::Off => ("declared_off", "declared these nodes off"),
        Resolution::Adopt => ("adopted", "adopted these held changes"),
        Resolution::Drop => ("dropped", "dropped these held changes"),
    };
    let event = of_cell(kind, format!("{} {did}: {}", cx.by(), decided.join(", ")));
    let changed = !decided.is_empty() && cx.commit(Command::Recovery(step), event).await?;
    let ledger = cx.ledger();
    Ok(Resolved { names: decided, unheard: names(&ledger, ledger.unheard()), changed })
}

/// Checks that the nodes are really off. Membership can be slow to detect a failure, so nodes that it
/// considers alive are pinged.
async fn check_off(cell: &Cell, nodes: &BTreeSet<NodeId>) -> Result<(), Refusal> {
    for node in nodes.iter().copied().filter(|node| cell.peers.is_alive(*node)) {
        if node == cell.me() || cell.peers.ask_within(node, &ask::Ping, PING_TIMEOUT).await.is_ok() {
            return Err(recovery::not_off(&cell.name(node)));
        }
    }
    Ok(())
}

fn check_held(ledger: &Ledger, name: &str, has_tasks: bool, adopt: bool) -> Result<(), Refusal> {
    if ledger.recoveries.held.contains_key(name) || has_tasks && !adopt {
        return Ok(());
    }
    if !has_tasks {
        let message = format_args!("nothing is held under the name `{}`", name.escape_debug());
        return Err(Refusal::not_found(message, "`covey cell doctor` lists what is held"));
    }
    let message = format_args!("only tasks of {name} are left: no node has reported their job");
    let hint =
        format!("wait for a node that has it; or `covey cell recover drop {name}`, and run its file again");
    Err(Refusal::conflict(message, &hint))
}
