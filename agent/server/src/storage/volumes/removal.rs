//! `covey volume rm`: asks all nodes that have volumes of an index whether they can be removed, and then
//! removes them.

use std::{collections::BTreeSet, time::Duration};

use agent_control::{backups::Backups, errors::no_quorum, roster::find_node, volumes::for_client};
use agent_core::explain::documents;
use agent_member::{cell::Cell, journal::of_job};
use api::{
    JobName, calls,
    documents::{
        Coverage,
        volumes::{NodeVolumesRemoved, VolumesRemoved},
    },
};
use host::clock;
use ledger::VolumeRecord;
use model::{
    error::{ErrorCode, Refusal},
    ids::{NodeId, Principal},
    volume::VolumeKey,
};
use tokio::time::{Instant, sleep};
use wire::peer_request::{VolumeList, VolumeSelector, ask};

use crate::{
    request::{
        change,
        context::{Common, Context, part_id},
    },
    storage::on_behalf,
};

/// Timeouts for a node to find the volumes, and to delete them. A volume can contain much data.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
const DELETE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the removal waits for a task that was stopped: a little longer than the default grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(12);
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The nodes' responses, plus the name of each node that did not respond and the reason.
#[derive(Default)]
struct Answers {
    found: Vec<(NodeId, VolumeList)>,
    missing: Vec<(String, String)>,
}

/// Volumes that can be deleted, because their nodes are reachable and no task uses them.
pub(crate) struct Removal<'a> {
    backups: &'a Backups,
    cx: &'a Context<'a>,
    of: VolumeSelector,
    answers: Answers,
    /// The node and the volumes that the ledger has to forget. The node may not have them any more.
    recorded: Option<(NodeId, BTreeSet<String>)>,
    /// The name of the node in `recorded`, if it is not a member of the cell.
    name_outside_cell: Option<String>,
    /// The primary's node, if all volumes of a mirror are deleted. The ledger then has each node discard its copy, so no
    /// node has to be reachable.
    discarded_on: Option<NodeId>,
    /// The responding nodes that discard a disk image, and what each image holds and occupies.
    disk_images: Vec<(NodeId, VolumeList)>,
}

impl<'a> Removal<'a> {
    /// Finds the volumes on all nodes, or only on the node `on`. Changes nothing.
    ///
    /// # Errors
    /// Fails if there are no such volumes, a task uses them, or their node does not respond.
    pub(crate) async fn find(
        cx: &'a Context<'a>,
        backups: &'a Backups,
        of: VolumeSelector,
        on: Option<&str>,
    ) -> Result<Removal<'a>, Refusal> {
        if cx.cell.placer().is_none() {
            return Err(no_quorum("no placer is responding, so the deletion could not be recorded".into()));
        }
        cx.cell.catch_up().await;
        let ledger = cx.ledger();
        let key = VolumeKey { job: of.job.clone(), index: of.index };
        let only = on.map(|name| find_node(&ledger, name)).transpose()?;
        if let Some(mirror) = ledger.volumes.get(&key).and_then(|record| record.mirror.as_ref())
            && mirror.holders().any(|node| only == Some(node))
        {
            let message =
                format_args!("the volumes of {key} are mirrored, so one copy cannot be deleted alone");
            return Err(Refusal::conflict(message, "leave out --on to delete both copies"));
        }
        let is_selected = |node: &NodeId| only.is_none_or(|only| only == *node);
        // On a node with a pending rename, this name still refers to the data that was set aside.
        let is_renaming = |node: &NodeId| ledger.volumes.new_name(&key, *node).is_some();
        let nodes: Vec<NodeId> =
            ledger.roster.keys().copied().filter(|node| is_selected(node) && !is_renaming(node)).collect();

        let user = ledger.user_of_volumes(&key);
        let until = Instant::now() + if user.is_some() { Duration::ZERO } else { STOP_TIMEOUT };
        let mut answers = loop {
            match ask(cx.cell, backups, nodes.clone(), &of, false).await {
                Err(in_use) if in_use.code == ErrorCode::VolumeInUse && Instant::now() < until => {
                    sleep(STOP_CHECK_INTERVAL).await
                }
                answers => break answers.map_err(for_client)?,
            }
        };
        answers.found.retain(|(_, found)| !found.names.is_empty());

        let mut recorded = None;
        let mut discarded_on = None;
        if let Some(record) = ledger.volumes.get(&key).filter(|record| is_selected(&record.copy.node)) {
            let node = &record.node_name;
            discarded_on = deletes_whole_mirror(record, &of, &answers)?.then_some(record.copy.node);
            if let Some((_, why)) = answers.missing.iter().find(|(silent, _)| silent == node)
                && discarded_on.is_none()
            {
                let message = format!(
                    "cannot reach {node}, which has {} ({why}); nothing was deleted",
                    describe_selector(&of)
                );
                let hint = format!(
                    "repeat the command when {node} is back. To run the task without its data: covey volume start-empty {key}"
                );
                return Err(Refusal::unreachable(message, &hint));
            }
            if record.renaming && discarded_on.is_none() && ledger.roster.contains_key(&record.copy.node) {
                let message = format_args!("{node} is still renaming the volumes of {key}");
                return Err(Refusal::conflict(message, "repeat the command in a moment"));
            }
            let mut names = record.copy.names.clone();
            names.retain(|name| of.name.as_ref().is_none_or(|selected| selected == name));
            // No node reported the volumes as in use, so the task is waiting for them. Without their record,
            // it would start with empty volumes.
            if let Some(user) = user.filter(|_| !names.is_disjoint(&ledger.mounted_volumes(&key))) {
                let message = format_args!("{user} still needs {}", describe_selector(&of));
                let hint = format!(
                    "stop it first with `covey stop {user}`, or run it without its data: covey volume start-empty {key}"
                );
                return Err(Refusal::conflict(message, &hint));
            }
            recorded = (!names.is_empty() || discarded_on.is_some()).then_some((record.copy.node, names));
        }
        if answers.found.is_empty() && recorded.is_none() {
            return Err(no_volumes_error(&of, on, &answers.missing));
        }
        let outside_cell =
            ledger.volumes.get(&key).filter(|record| !ledger.roster.contains_key(&record.copy.node));
        let name_outside_cell = outside_cell.map(|record| record.node_name.clone());
        let responds = |node: &NodeId| {
            let name = cx.cell.name(*node);
            ledger.roster.contains_key(node) && answers.missing.iter().all(|(silent, _)| *silent != name)
        };
        let discarded = ledger.volumes.get(&key).filter(|_| discarded_on.is_some());
        let mut disk_images = Vec::new();
        if let Some(record) = discarded
            && let Some(mirror) = &record.mirror
        {
            let image =
                VolumeList { names: record.copy.names.iter().cloned().collect(), bytes: mirror.bytes };
            disk_images.extend(mirror.holders().filter(responds).map(|node| (node, image.clone())));
        }
        Ok(Removal { backups, cx, of, answers, recorded, name_outside_cell, discarded_on, disk_images })
    }

    /// What [`Self::carry_out`] would delete.
    pub(crate) fn preview(self) -> VolumesRemoved {
        self.document(false)
    }

    /// Deletes the volumes on their nodes, and then their record.
    pub(crate) async fn carry_out(mut self) -> Result<VolumesRemoved, Refusal> {
        let cx = self.cx;
        let nodes = self.answers.found.iter().map(|(node, _)| *node);
        let nodes = nodes.filter(|node| Some(*node) != self.discarded_on).collect();
        let done = ask(cx.cell, self.backups, nodes, &self.of, true).await.map_err(for_client)?;
        for (node, found) in &done.found {
            let names = found.names.join(", ");
            let text = format!("{} removed {names} from {}", cx.stamp.principal.name(), cx.cell.name(*node));
            cx.record(of_job("volume_removed", &self.of.job, text));
        }
        if let Some((node, why)) = done.missing.first() {
            let message =
                format!("it is not known whether {} was removed: {node}: {why}", describe_selector(&self.of));
            let hint = Some("covey volume ls shows what is left; repeat the command to delete it");
            return Err(Refusal::new(ErrorCode::Unreachable, message, hint));
        }
        self.answers.found.retain(|(node, _)| Some(*node) == self.discarded_on);
        self.answers.found.extend(done.found);
        for (node, found) in self.by_node() {
            self.forget(node, found.names.into_iter().collect()).await?;
        }
        if self.discarded_on.is_some() {
            let by = cx.stamp.principal.name();
            let text = format!("{by} removed all copies of {}", describe_selector(&self.of));
            cx.record(of_job("volume_removed", &self.of.job, text));
        }
        Ok(self.document(true))
    }

    /// Groups the volumes by node, including those that exist only in the ledger.
    fn by_node(&self) -> Vec<(NodeId, VolumeList)> {
        let mut all = self.answers.found.clone();
        let Some((node, recorded)) = &self.recorded else { return all };
        match all.iter_mut().find(|(other, _)| other == node) {
            Some((_, found)) => {
                found.names = recorded
                    .iter()
                    .chain(&found.names)
                    .cloned()
                    .collect::<BTreeSet<_>>()
                    .into_iter()
                    .collect()
            }
            None => all.push((*node, VolumeList { names: recorded.iter().cloned().collect(), bytes: 0 })),
        }
        all
    }

    async fn forget(&self, node: NodeId, names: BTreeSet<String>) -> Result<(), Refusal> {
        let job = JobName { owner: Some(self.of.job.owner.clone()), name: self.of.job.name.clone() };
        let call = calls::ForgetVolumes { job, index: self.of.index, node, names };
        let mut own = self.cx.clone();
        own.stamp.id = part_id(&self.cx.stamp.id, &format!("deleted-{}-{node}", self.of.job.name));
        own.forwarded.request.id = own.stamp.id.clone();
        change::submit(own, call).await.map(drop)
    }

    fn document(&self, changed: bool) -> VolumesRemoved {
        let name_outside_cell = |node| {
            self.name_outside_cell
                .clone()
                .filter(|_| self.recorded.as_ref().is_some_and(|(on, _)| *on == node))
        };
        let item = |(node, found): (NodeId, VolumeList)| NodeVolumesRemoved {
            node: name_outside_cell(node).unwrap_or_else(|| self.cx.cell.name(node)),
            outside_cell: name_outside_cell(node).is_some(),
            names: found.names,
            freed_bytes: found.bytes,
        };
        let mut all = self.by_node();
        for (node, image) in &self.disk_images {
            match all.iter_mut().find(|(other, _)| other == node && Some(*node) == self.discarded_on) {
                Some((_, found)) => found.bytes = image.bytes,
                None => all.push((*node, image.clone())),
            }
        }
        let items: Vec<_> = all.into_iter().map(item).collect();
        let freed_bytes = items.iter().map(|item| item.freed_bytes).sum();
        let mut missing: Vec<String> = self.answers.missing.iter().map(|(node, _)| node.clone()).collect();
        missing.sort();
        VolumesRemoved {
            list: documents::list(clock::now().wall_ms, Coverage::without(missing), items),
            job: self.of.job.name.clone(),
            owner: self.of.job.owner.clone(),
            index: self.of.index,
            changed,
            freed_bytes,
        }
    }
}

/// Deletes volumes for a user who no longer waits. Returns `None` if there are none.
pub(crate) async fn delete_on_behalf(
    common: &Common,
    backups: &Backups,
    by: &Principal,
    of: VolumeSelector,
) -> Result<Option<VolumesRemoved>, Refusal> {
    let VolumeSelector { job, index, name } = of.clone();
    let is_recorded = common.cell.state().volumes.get(&VolumeKey { job: job.clone(), index }).is_some();
    let job = JobName { owner: Some(job.owner), name: job.name };
    let cx =
        on_behalf(common, by, calls::RemoveVolumes { job, index, name, on: None, dry_run: false }.into())?;
    match Removal::find(&cx, backups, of, None).await {
        Ok(removal) => removal.carry_out().await.map(Some),
        Err(why) if why.code == ErrorCode::NotFound => Ok(None),
        // A node that is gone matters only if the ledger records the volumes.
        Err(why) if why.code == ErrorCode::Unreachable && !is_recorded => Ok(None),
        Err(why) => Err(why),
    }
}

/// Whether the selection covers all volumes of a mirror.
///
/// # Errors
/// Fails if a single volume cannot be deleted safely now.
fn deletes_whole_mirror(
    record: &VolumeRecord,
    of: &VolumeSelector,
    answers: &Answers,
) -> Result<bool, Refusal> {
    let names = &record.copy.names;
    match &of.name {
        _ if record.mirror.is_none() => Ok(false),
        None => Ok(true),
        Some(name) if !names.contains(name) => Ok(false),
        Some(_) if names.len() == 1 => Ok(true),
        Some(_) if answers.found.iter().any(|(node, _)| *node == record.copy.node) => Ok(false),
        Some(_) => {
            let message = format_args!(
                "{} is not mounted on {}; nothing was deleted",
                describe_selector(of),
                record.node_name
            );
            Err(Refusal::conflict(message, "repeat the command later, or delete all volumes of the task"))
        }
    }
}

/// Queries the given nodes, which may include this one.
///
/// # Errors
/// Fails if any node rejects the request.
async fn ask(
    cell: &Cell,
    backups: &Backups,
    nodes: Vec<NodeId>,
    of: &VolumeSelector,
    remove: bool,
) -> Result<Answers, Refusal> {
    let me = cell.me();
    let mut answers = Answers::default();
    let (alive, dead): (Vec<_>, Vec<_>) =
        nodes.iter().copied().filter(|node| *node != me).partition(|node| cell.peers.is_alive(*node));
    answers.missing.extend(dead.into_iter().map(|node| (cell.name(node), "it is gone".into())));
    let patience = if remove { DELETE_TIMEOUT } else { SEARCH_TIMEOUT };
    let mut asked = cell.peers.ask_each(alive, &ask::Volumes { of: of.clone(), remove }, patience);
    if nodes.contains(&me) {
        answers.found.push((me, backups.find_or_remove(of, remove).await?));
    }
    while let Some((node, answer)) = asked.next().await {
        match answer {
            Ok(found) => answers.found.push((node, found)),
            Err(agent_member::cell::peers::AskError::Refused { refusal, .. }) => return Err(refusal),
            Err(error) => answers.missing.push((cell.name(node), error.without_node_name())),
        }
    }
    answers.found.sort_by_key(|(node, _)| *node);
    Ok(answers)
}

fn describe_selector(of: &VolumeSelector) -> String {
    match &of.name {
        Some(name) => format!("volume {name} of {}/{}", of.job, of.index),
        None => format!("the volumes of {}/{}", of.job, of.index),
    }
}

fn no_volumes_error(of: &VolumeSelector, on: Option<&str>, missing: &[(String, String)]) -> Refusal {
    let VolumeSelector { job, index, .. } = of;
    let what = of.name.as_ref().map_or_else(|| "no volumes".to_string(), |name| format!("no volume {name}"));
    let place = on.map_or_else(|| "any node".to_string(), str::to_owned);
    let hint = Some("covey volume ls lists all volumes");
    if missing.is_empty() {
        return Refusal::new(ErrorCode::NotFound, format!("{job}/{index} has {what} on {place}"), hint);
    }
    let silent: Vec<String> = missing.iter().map(|(node, why)| format!("{node}: {why}")).collect();
    let message = format!("{what} of {job}/{index} on the nodes that answer ({})", silent.join("; "));
    let hint = "repeat the command when all nodes answer";
    Refusal::unreachable(message, hint)
}
