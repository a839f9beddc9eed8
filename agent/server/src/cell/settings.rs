//! Describes the cell, and changes its settings.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use agent_core::network::domains::sources::site_root;
use agent_member::journal::of_cell;
use api::documents::cell::{Cell, CellSettings};
use ledger::{Command, DomainSettings, Ledger, LogSettings};
use model::ids::NodeId;
use tokio::time::timeout;

use crate::request::{connection::Decided, context::Context};

/// How long a change of the range waits for the nodes' new blocks. They usually take less than a second.
const BLOCKS_TIMEOUT: Duration = Duration::from_secs(2);

/// `covey cell show`.
pub(crate) fn describe(ledger: &Ledger, voters: &BTreeSet<NodeId>) -> Cell {
    let name = |id| ledger.member_name(id);
    let voters: Vec<String> = voters.iter().copied().map(name).collect();
    let ranges = &ledger.network.ranges;
    let cell = ledger.cell.as_ref();
    Cell {
        id: cell.map(|cell| cell.id.clone()),
        name: cell.map(|cell| cell.name.clone()),
        generation: cell.map(|cell| cell.generation),
        placer: ledger.placer.map(name),
        voters,
        nodes: ledger.roster.len(),
        tolerance: None,
        ranges: ranges.clone(),
        retired_ranges: ledger.ranges_in_use().into_iter().filter(|range| !ranges.contains(range)).collect(),
        site_authority: site_root(ledger).map(str::to_owned),
        page: ledger.page_origin(),
        settings: settings(ledger),
        changed: None,
    }
}

fn settings(ledger: &Ledger) -> CellSettings {
    let domains = &ledger.settings.domains;
    let acme_ca = domains.acme_ca.as_ref().map(|pem| format!("{} bytes", pem.len()));
    let forwarding = ledger.settings.log_forwarding.as_ref();
    CellSettings {
        lost_after_ms: Some(ledger.settings.lost_after_ms),
        release_key: ledger.settings.release_key.clone(),
        node_loss: ledger.settings.node_loss.with_defaults(),
        domains: DomainSettings { acme_ca, ..domains.clone() },
        images: ledger.settings.images.clone(),
        logs: LogSettings {
            logs: forwarding.map(|it| it.url.clone()),
            logs_headers: forwarding.and_then(|it| it.headers.as_ref()).map(ToString::to_string),
        },
        later: Default::default(),
    }
}

/// `covey cell set lost-after=1s`.
pub(crate) async fn set(cx: &Context<'_>, command: Command) -> Decided<Cell> {
    let by = cx.by();
    let before = values(&cx.ledger());
    let (_, changed) = cx.propose(command).await?;
    if changed {
        let what = difference(&before, &values(&cx.ledger()));
        cx.record(of_cell("cell_set", format!("{by} changed {what}")));
    }
    let cell = describe(&cx.ledger(), &cx.cell.ledger.voters());
    Ok(Cell { changed: Some(changed), ..cell })
}

/// Waits until each live node has a block in the new range. A task that restarts before then keeps its old address.
pub(super) async fn wait_for_blocks(cx: &Context<'_>) {
    let all_have_blocks = || {
        let ledger = cx.ledger();
        let mut live = ledger.roster.iter().filter(|(node, _)| cx.cell.peers.is_alive(**node));
        live.all(|(_, member)| !member.network.blocks.active.is_empty())
    };
    // The range has changed in any case, and `covey cell show` lists the earlier one for as long as tasks use it.
    let _ = timeout(BLOCKS_TIMEOUT, cx.cell.wait_until(all_have_blocks)).await;
}

/// The values of the settings, by name.
type Values = BTreeMap<String, String>;

fn values(ledger: &Ledger) -> Values {
    let ranges: Vec<String> = ledger.network.ranges.iter().map(ToString::to_string).collect();
    let page = ledger.page_origin().map(|origin| ("page".to_owned(), origin));
    settings(ledger)
        .as_text()
        .into_iter()
        .chain([("range".to_owned(), ranges.join(","))])
        .chain(page)
        .collect()
}

/// Completes "ann changed …".
fn difference(before: &Values, after: &Values) -> String {
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let mut changes = Vec::new();
    for name in names {
        let old = before.get(name).map_or("unset", String::as_str);
        let new = after.get(name).map_or("unset", String::as_str);
        if old != new {
            changes.push(format!("{name} from {old} to {new}"));
        }
    }
    // Some changes are not visible in the values, such as another certificate of the same size.
    if changes.is_empty() { "the cell's settings".to_owned() } else { changes.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_event_names_only_the_settings_that_changed() {
        let mut ledger = Ledger::at_newest_level();
        ledger.settings.lost_after_ms = 30_000;
        let before = values(&ledger);
        ledger.settings.lost_after_ms = 90_000;
        assert_eq!(difference(&before, &values(&ledger)), "lost-after from 30s to 1m30s");
    }
}
