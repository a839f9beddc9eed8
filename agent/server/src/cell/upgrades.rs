//! Handles the requests of `covey cell upgrade`.

use agent_control::{
    errors::invalid,
    upgrades::{Upgrades, roll::members, signature},
};
use agent_core::upgrades::{Node, finished_level, plan, short_leases};
use agent_member::journal::of_cell;
use api::{
    calls,
    documents::cell::upgrades::{Upgrade, UpgradeState, UpgradedNode, UpgradedNodeState, Uploaded},
    upgrades::UpgradeCall,
};
use host::clock;
use ledger::{Command, Ledger, Release, Turn, UpgradeState as Stored, UpgradeStep};

use crate::request::{
    change::ChangeHandler,
    connection::{Decided, Incoming, Out},
    context::Context,
    forward::ForwardError,
    gather,
    handler::{Responded, UploadHandler},
};

impl UploadHandler for calls::UploadBinary {
    type State = Upgrades;

    /// Stores an uploaded binary. No node runs it until its digest is recorded in the ledger.
    async fn receive(
        self,
        cx: &Context<'_>,
        upgrades: &Upgrades,
        mut read: Incoming<'_>,
        out: &mut Out,
    ) -> Responded<Self> {
        out.request_upload().await?;
        upgrades.receive(&mut read, &self.digest, self.bytes).await.map_err(invalid)?;
        Ok(Uploaded { node: cx.cell.me() })
    }
}

impl ChangeHandler for calls::ControlUpgrade {
    type State = ();

    /// Plans, starts, aborts or finishes an upgrade. Runs on the placer.
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let call = &self.step;
        gather::catch_up(cx.cell, cx.placer).await;
        let nodes = members(cx.cell, cx.placer).await;
        let is_running = cx.ledger().running_upgrade().is_some();
        let nodes = nodes.filter(|nodes| is_running || nodes.iter().all(Node::is_live_or_gone));
        let nodes = nodes
            .ok_or_else(|| ForwardError::NotReady("it does not know yet which nodes are alive".into()))?;
        let ledger = cx.ledger();
        if let UpgradeCall::Plan(release) | UpgradeCall::Start { release, .. } = call
            && let Some(key) = &ledger.settings.release_key
        {
            signature::check_signer(key, release)?;
        }
        let (command, kind, text) = match call {
            // Repeating the command attaches to the running upgrade.
            UpgradeCall::Plan(release) if ledger.running_upgrade().is_some() => {
                ledger.check_release(release)?;
                return Ok(status(&ledger));
            }
            UpgradeCall::Plan(release) => {
                return Ok(planned(&ledger, &nodes, release, &plan(&ledger, &nodes, release)?));
            }
            UpgradeCall::Start { release, source } => {
                // Skip planning for a retried request, which may arrive while a node is restarting.
                if ledger.running_upgrade().is_none() {
                    plan(&ledger, &nodes, release)?;
                }
                let step = UpgradeStep::Start { release: release.clone(), source: *source };
                (
                    Command::Upgrade(step),
                    "upgrade_started",
                    format!("upgrades the cell to covey {}", release.version),
                )
            }
            UpgradeCall::Abort if ledger.upgrade.is_none() => return Ok(status(&ledger)),
            UpgradeCall::Abort => {
                (Command::Upgrade(UpgradeStep::Abort), "upgrade_aborted", "aborted the upgrade".into())
            }
            UpgradeCall::SetKey { key } => {
                let text = match key {
                    Some(key) => {
                        signature::check_key(key)?;
                        format!("set the release key to {key}")
                    }
                    None => "removed the release key".to_owned(),
                };
                (Command::Upgrade(UpgradeStep::SetKey { key: key.clone() }), "release_key_set", text)
            }
            UpgradeCall::Finish => {
                let level = finished_level(&ledger, &nodes)?;
                let text = format!("finished the upgrade: the ledger has level {level} now");
                (Command::RaiseLevel { level }, "ledger_level", text)
            }
        };
        drop(ledger);
        let event = of_cell(kind, format!("{} {text}", cx.by()));
        let changed = cx.commit(command, event).await?;
        Ok(Upgrade { changed, ..status(&cx.ledger()) })
    }
}

/// Returns the status of the latest upgrade.
pub(crate) fn status(ledger: &Ledger) -> Upgrade {
    let Some(upgrade) = &ledger.upgrade else {
        return Upgrade {
            state: UpgradeState::None.into(),
            ledger_level: ledger.level,
            release_key: ledger.settings.release_key.clone(),
            ..Upgrade::default()
        };
    };
    let node = |(id, member): (_, &ledger::Member)| {
        let state = match (upgrade.state, upgrade.turn.nodes.contains(id)) {
            _ if upgrade.done.contains(id) => UpgradedNodeState::Done,
            (Stored::Running, true) => UpgradedNodeState::Switching,
            (Stored::Running, false) => UpgradedNodeState::Waiting,
            (_, true) => UpgradedNodeState::Stopped,
            (_, false) => UpgradedNodeState::Skipped,
        };
        UpgradedNode { name: member.name.clone(), state: state.into(), ..UpgradedNode::default() }
    };
    let mut nodes: Vec<UpgradedNode> = ledger.roster.iter().map(node).collect();
    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    let state = match upgrade.state {
        Stored::Running => UpgradeState::Running,
        Stored::Done => UpgradeState::Done,
        Stored::Failed => UpgradeState::Failed,
        Stored::Aborted => UpgradeState::Aborted,
    };
    Upgrade {
        id: upgrade.id,
        by: upgrade.by.as_ref().map(|by| by.0.clone()),
        started: Some(clock::rfc3339(upgrade.started_ms)),
        reason: upgrade.reason.as_ref().map(ToString::to_string),
        ..upgrade_document(ledger, &upgrade.release, state, nodes)
    }
}

fn planned(ledger: &Ledger, nodes: &[Node], release: &Release, turns: &[Turn]) -> Upgrade {
    let numbers = (1..).zip(turns).flat_map(|(number, turn)| turn.nodes.iter().map(move |id| (*id, number)));
    let numbers: std::collections::BTreeMap<_, u32> = numbers.collect();
    let node = |node: &Node| {
        let turn = numbers.get(&node.id).copied();
        UpgradedNode {
            name: node.name.clone(),
            state: turn.map_or(UpgradedNodeState::Skipped, |_| UpgradedNodeState::Waiting).into(),
            turn,
            role: node.placer.then_some("placer").or(node.voter.then_some("voter")).map(str::to_owned),
            rack: Some(node.rack.clone()).filter(|rack| !rack.is_empty()),
            version: Some(node.version.clone()).filter(|version| !version.is_empty()),
        }
    };
    let mut nodes: Vec<UpgradedNode> = nodes.iter().map(node).collect();
    nodes.sort_by_cached_key(|node| (node.turn.unwrap_or(u32::MAX), node.name.clone()));
    Upgrade {
        warnings: Vec::from_iter(short_leases(ledger)),
        ..upgrade_document(ledger, release, UpgradeState::Planned, nodes)
    }
}

fn upgrade_document(
    ledger: &Ledger,
    release: &Release,
    state: UpgradeState,
    nodes: Vec<UpgradedNode>,
) -> Upgrade {
    Upgrade {
        state: state.into(),
        version: Some(release.version.clone()),
        digests: release.binaries.iter().map(|binary| binary.digest.clone()).collect(),
        nodes,
        ledger_level: ledger.level,
        version_level: Some(release.level),
        release_key: ledger.settings.release_key.clone(),
        ..Upgrade::default()
    }
}
