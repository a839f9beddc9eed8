//! The placer's commands and lists as text.

use std::fmt::Write as _;

use model::{ids::NodeId, resources::CPU};
use wire::{PlacerCommand, ToAgent, service::ServiceChanges};

use super::Script;

impl Script {
    /// Applies the changes to the node's list, and returns those that scripts show: the lost nodes, and the jobs
    /// with ports.
    pub(super) fn shown_changes(&mut self, node: NodeId, changes: ServiceChanges) -> ServiceChanges {
        let list = self.services.entry(node).or_default();
        let ServiceChanges { mut changed, tasks, mut removed, lost_nodes, .. } = changes.clone();
        removed.retain(|job| list.get(job).is_some_and(|service| !service.ports.is_empty()));
        list.apply(changes);
        changed.extend(tasks.iter().map(|tasks| (**list.get(&tasks.job).unwrap()).clone()));
        changed.retain(|service| !service.ports.is_empty());
        ServiceChanges { changed, removed, lost_nodes, ..ServiceChanges::default() }
    }

    pub(super) fn order(&mut self, node: NodeId, order: ToAgent) -> String {
        let name = self.name(node);
        let open = self.sessions.get(&name).map(|(session, _)| *session);
        assert_eq!(open, Some(order.session), "{name} is told something on another session");
        let text = match order.command {
            PlacerCommand::Offer(offer) => {
                let moved =
                    offer.moved.as_ref().map_or(String::new(), |moved| format!(", moved {}", moved.text));
                let victims: String =
                    offer.victims.iter().map(|v| format!(", preempts {}", self.task(v.key))).collect();
                let text = format!(
                    "offer {} as {}, v{}{moved}{victims}",
                    self.task(offer.key),
                    offer.generation,
                    offer.version.number
                );
                self.nodes.get_mut(&name).unwrap().offers.insert(offer.key, *offer);
                text
            }
            PlacerCommand::Stop { key, generation, reason, if_down } => {
                format!("stop {} up to {generation}: {reason}{}", self.task(key), condition(if_down))
            }
            PlacerCommand::Keep { key, generation } => format!("keep {} {generation}", self.task(key)),
            PlacerCommand::Forget { key } => format!("forget {}", self.task(key)),
            PlacerCommand::Heartbeat if !order.services.is_empty() => services(&order.services),
            PlacerCommand::Heartbeat => "beat".to_string(),
            PlacerCommand::Lease { key, generation, token, .. } => {
                format!("lease {} {generation}, token {token}", self.task(key))
            }
            PlacerCommand::SetQuotaShare { key, share, .. } => format!("quota share {key} {share:?}"),
            PlacerCommand::Release { key, generation } => format!("release {key} {generation}"),
            PlacerCommand::EndGate { key, generation } => format!("end gate {key} {generation}"),
            PlacerCommand::CancelSuccessor { key, generation } => {
                format!("cancel {} {generation}", self.task(key))
            }
            PlacerCommand::UpdateInPlace(amend) => {
                let text = format!(
                    "change {} {} to v{}: {}",
                    self.task(amend.key),
                    amend.generation,
                    amend.version.number,
                    amend.spec.request.get("cpu_milli"),
                );
                self.nodes.get_mut(&name).unwrap().amends.insert(amend.key, *amend);
                text
            }
            PlacerCommand::Restart { key, generation, at, if_down } => {
                if let Some(copy) = self.nodes.get_mut(&name).unwrap().tasks.get_mut(&key) {
                    copy.restart_at = at;
                }
                format!("restart {} {generation} at {at}{}", self.task(key), condition(if_down))
            }
        };
        format!("{name}: {text}")
    }

    pub(super) fn tasks(&mut self) {
        for row in self.core.tasks() {
            let mut text = format!("{}/{} {}", row.job, row.key.index, word(row.state));
            if let Some(generation) = row.generation {
                write!(text, " {generation} v{}", row.version.number).unwrap();
            }
            if let Some(node) = &row.node_name {
                write!(text, " on {node}").unwrap();
            }
            if let Some(code) = row.exit.and_then(|e| e.code) {
                write!(text, " (code {code})").unwrap();
            }
            if let Some(reason) = &row.reason {
                write!(text, ": {reason}").unwrap();
            }
            self.answers.push(text);
        }
    }

    pub(super) fn jobs(&mut self) {
        for row in self.core.jobs() {
            let job = format!("{}/{}", row.owner, row.name);
            let version = row.version;
            let state = &row.state;
            let mut text = format!("{job} v{version} {state} {}/{}", row.running, row.count);
            if row.pending > 0 {
                write!(text, ", {} pending", row.pending).unwrap();
            }
            if let Some(reason) = &row.reason {
                write!(text, ": {reason}").unwrap();
            }
            self.answers.push(text);
        }
    }

    pub(super) fn node_rows(&mut self) {
        for row in self.core.nodes() {
            let standing = format!("{:?}", row.status).to_lowercase();
            let room = match row.allocatable.non_prod.get(CPU) {
                _ if row.allocatable.non_prod.is_empty() => "no room".to_string(),
                cpu => format!("room for {cpu}m"),
            };
            self.answers.push(format!("{} {standing}, {} tasks, {room}", row.name, row.tasks));
        }
    }
}

pub(super) fn lease_changes(changes: &ledger::LeaseChanges) -> String {
    let ended =
        changes.ended.iter().map(|lease| format!("the lease of {} has ended", lease.holder.generation));
    let granted = changes.granted.iter().map(|holder| format!("a lease for {}", holder.generation));
    format!("propose: {}", ended.chain(granted).collect::<Vec<_>>().join(", "))
}

fn word(state: model::task::State) -> String {
    serde_json::to_value(state).unwrap().as_str().unwrap().to_string()
}

fn services(changes: &ServiceChanges) -> String {
    let changed = changes.changed.iter().map(|service| match (service.endpoints.len(), service.starting) {
        (0, true) => format!("{}: none ready, one will be", service.job),
        (0, false) => format!("{}: none ready", service.job),
        (ready, _) => format!("{}: {ready} ready", service.job),
    });
    let removed = changes.removed.iter().map(|job| format!("{job}: gone"));
    let lost = changes.lost_nodes.iter().map(|node| format!("n{} is lost", node.0));
    format!("services {}", changed.chain(removed).chain(lost).collect::<Vec<_>>().join(", "))
}

/// The suffix for commands that apply only if the task is down.
fn condition(if_down: bool) -> &'static str {
    if if_down { ", if it is down" } else { "" }
}
