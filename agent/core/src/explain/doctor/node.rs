//! Findings about single nodes: their ledger, disk, certificate, version and warnings.

use std::collections::BTreeMap;

use model::fix::{Action, CellVerb, NodeVerb};
use model::{obstacle::format_amount, resources::DISK};
use wire::diagnosis::{NodeDiagnosis, SlowPart};

use super::{CellFacts, Problem, ProblemKind, Severity, approximate_duration, broken, list, note};
use crate::eviction::disk_pressure::DiskSpace;

/// A copy of the ledger counts as lagging if it is more than this many entries behind.
pub(super) const MAX_LEDGER_LAG: u64 = 100;
/// Certificates are renewed halfway through their seven-day lifetime. If less than this remains, renewal has
/// been failing for days.
const MIN_CERTIFICATE_MS: u64 = 2 * 24 * 3_600_000;

/// Reports a disk that lacks space, inodes or both.
fn short_disk(node: &NodeDiagnosis, found: &mut Vec<Problem>) {
    let Some(disk) = node.disk else { return };
    let name = &node.name;
    let has_pressure = node.min_free_disk.is_some();
    let means = "batch and free tasks are refused and evicted there; when the disk is full, all tasks are refused, and a voter cannot vote";
    let is_short = DiskSpace { free: disk.free_bytes, size: disk.size_bytes }.is_short();
    if is_short || (has_pressure && disk.few_inodes.is_none()) {
        let free = format_amount(DISK, disk.free_bytes);
        let text = format!("the disk of {name} has {free} left");
        let hint = "free space on the file system with its data directory: delete files of other programs; covey image prune; covey volume ls shows large volumes, and covey volume rm-files deletes files in them";
        let problem = broken(ProblemKind::Disk, vec![name.clone()], text, means, hint);
        found.push(
            problem.with_fix(CellVerb::PruneImages, "deletes unused images").with_fix(CellVerb::Doctor, hint),
        );
    }
    if let Some(inodes) = disk.few_inodes.filter(|_| has_pressure) {
        let text = format!("the disk of {name} is running out of inodes: it can hold {inodes} more files");
        let hint = "delete many files, however small, on the file system with its data directory; `du --inodes -x` counts them in each directory";
        found.push(broken(ProblemKind::Disk, vec![name.clone()], text, means, hint));
    }
}

fn slow(name: &str, part: SlowPart) -> Problem {
    let (what, hint) = match part {
        SlowPart::Cpu => {
            ("CPU", "check for programs outside covey that use its CPU, and for a CPU limit on its cgroup")
        }
        SlowPart::Disk => ("disk", "check for programs that keep its disk busy, and for disk errors"),
    };
    let text = format!(
        "{name} is slow: for five minutes, waits for its {what} made tasks at least 2.5 times slower"
    );
    let means =
        "latency-sensitive tasks move to other nodes, and avoid it until 30 minutes after the last such wait";
    broken(ProblemKind::SlowNode, vec![name.to_owned()], text, means, hint)
}

/// Findings about tasks that have filled a node's disk, and about growth that will fill it.
fn disk_growth(node: &NodeDiagnosis, found: &mut Vec<Problem>) {
    let name = &node.name;
    let mut add = |topic: &str, text: String, means: &str, hint: &str| {
        let problem = broken(ProblemKind::Disk, vec![name.clone()], text, means, hint);
        found.push(Problem { topic: Some(topic.to_owned()), ..problem });
    };
    if let Some(first) = node.disk_fillers.first() {
        let text = format!("{name} has stopped {} for filling its disk", node.disk_fillers.join(", "));
        let means = "such a task's writable layer was deleted, and its volumes are kept; it starts again after a pause, once there is room";
        // The topic keeps different culprits on different nodes from being merged into one problem.
        add(&format!("filled by {first}"), text, means, &format!("covey why {first}"));
    }
    if let Some(forecast) = &node.disk_forecast {
        let left = approximate_duration(forecast.left_ms);
        let cause = match &forecast.grower {
            Some(task) => format!("{task} is growing"),
            None => "no running task explains the growth".to_owned(),
        };
        let text = format!("the disk of {name} will be full in about {left}: {cause}");
        let means =
            "writes of all tasks on the node will then fail, unless covey stops the growing task first";
        let hint = "free space or enlarge the disk; covey volume ls shows large volumes, and covey volume move moves them to another node";
        add(&cause, text, means, hint);
    }
}

/// Findings about one node.
pub(super) fn node_findings(facts: &CellFacts, node: &NodeDiagnosis, found: &mut Vec<Problem>) {
    let name = &node.name;
    found.extend(node.slow.map(|part| slow(name, part)));
    if node.removed {
        let text = format!("{name} was removed from its cell");
        let means =
            "the cell runs its tasks on other nodes; on this one they are stopped, and no others start";
        let hint = "run covey node leave on it: it can then join this or another cell as a new node";
        found.push(broken(ProblemKind::Removed, vec![name.clone()], text, means, hint));
    }
    for orphan in &node.orphans {
        let text = format!("on the host of {name} run {orphan}");
        let means = "no agent manages them, and the resources that they use count as free";
        let hint = format!("covey node prune {name}");
        let problem = broken(ProblemKind::Orphans, vec![name.clone()], text, means, &hint);
        found.push(problem.with_fix(NodeVerb::Prune.on(name), "stops these containers"));
    }
    if node.disk_failed {
        let text = format!("the disk of {name} has failed, and accepts no writes");
        let means = "tasks with unmirrored volumes there cannot write; all other tasks move to other nodes if they can";
        let hint = format!(
            "save the files that you need with covey task cp; then read the kernel's log on {name} (dmesg), repair its file system (fsck, which can lose files) and reboot it"
        );
        found.push(broken(ProblemKind::DiskFailed, vec![name.clone()], text, means, &hint));
    } else if node.ledger_failed {
        let text = format!("{name} cannot write its ledger");
        let means = "it does not vote until it can; nothing that was acknowledged is lost";
        let hint = "check its agent's log; free disk space, mount the disk writable, or repair it if it hangs: the node then continues by itself";
        found.push(broken(ProblemKind::LedgerBroken, vec![name.clone()], text, means, hint));
    }
    if node.duplicate {
        let text = format!("another agent runs with the key of {name}, from a copy of its data directory");
        let means =
            "the agent that started later is rejected or ends, with its tasks; the node itself continues";
        let hint = "start the copy with an empty data directory; `covey report events` says where it is";
        found.push(broken(ProblemKind::DuplicateNode, vec![name.clone()], text, means, hint));
    }
    short_disk(node, found);
    disk_growth(node, found);
    let behind = facts.newest_ledger_index().saturating_sub(node.applied);
    if behind > MAX_LEDGER_LAG {
        let text = format!("the ledger of {name} is {behind} entries behind");
        let means = "it shows old data while there is no placer, and would lose entries if the cell had to be recovered from it";
        let hint = "if it does not catch up, check its agent's log";
        found.push(broken(ProblemKind::LedgerBehind, vec![name.clone()], text, means, hint));
    }
    if let Some(ends) = node.certificate_ends_ms
        && ends < facts.now_ms.saturating_add(MIN_CERTIFICATE_MS)
    {
        let text = match ends.checked_sub(facts.now_ms) {
            Some(left) => {
                format!("the certificate of {name} expires in {}", approximate_duration(left))
            }
            None => format!("the certificate of {name} has expired"),
        };
        let means =
            "it should have been renewed by now; once it has expired, the other nodes reject the node";
        let hint = "check its agent's log: it must reach a voter, and the clocks must agree";
        found.push(broken(ProblemKind::Certificate, vec![name.clone()], text, means, hint));
    }
}

/// Reports a cell with mixed versions of covey.
pub(super) fn versions(facts: &CellFacts) -> Option<Problem> {
    let mut by: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in facts.examined.values() {
        by.entry(&node.version).or_default().push(&node.name);
    }
    let each: Vec<String> =
        by.iter().map(|(version, nodes)| format!("{version} on {}", list(nodes))).collect();
    let text = format!("versions differ: {}", each.join("; "));
    let means = "this is normal during an upgrade of the cell, node by node";
    let hint = "covey cell upgrade BINARY, or install the newer package on the other nodes";
    let problem = note(ProblemKind::Versions, Vec::new(), text, means, hint);
    let problem = problem.with_fix(Action::covey(["cell", "upgrade", "BINARY"]), "upgrades all nodes");
    (by.len() > 1).then(|| problem.with_fix(CellVerb::Doctor, hint))
}

/// The agents' own warnings. Nodes with the same warning share one finding.
pub(super) fn warnings(facts: &CellFacts, found: &mut Vec<Problem>) {
    let mut by: BTreeMap<&str, (Vec<String>, u64)> = BTreeMap::new();
    // After a disk has failed, the warnings are only its symptoms, and their hints would mislead.
    for node in facts.examined.values().filter(|node| !node.disk_failed) {
        found.extend(stuck(node));
        for warned in node.warnings.iter().filter(|warned| !warned.stuck) {
            let (nodes, at_ms) = by.entry(&warned.text).or_default();
            nodes.push(node.name.clone());
            *at_ms = warned.at_ms.max(*at_ms);
        }
    }
    for (warning, (nodes, at_ms)) in by {
        let warn = if nodes.len() == 1 { "warns" } else { "warn" };
        let ago = approximate_duration(facts.now_ms.saturating_sub(at_ms));
        let text = format!("{} {warn}: {warning}", list(&nodes));
        let means = format!("that was noticed {ago} ago; it may be over by now");
        let remedy = remedy(warning);
        let hint = format!("{remedy}; a restart of the agent checks again and does not affect containers");
        let topic = Some(warning.to_owned());
        found.push(Problem { topic, ..note(ProblemKind::Warning, nodes, text, &means, &hint) });
    }
}

/// What to do about the error of the operating system that a warning quotes.
fn remedy(warning: &str) -> &'static str {
    let quoted = warning.split_once("(os error ").and_then(|(_, rest)| rest.split_once(')'));
    match quoted.map(|(number, _)| number) {
        // EPERM and EACCES
        Some("1" | "13") => {
            "remove what denies the agent this access, such as a security policy or `chattr +i`"
        }
        // ENOSPC
        Some("28") => "free some space on the node's disk",
        // EROFS
        Some("30") => "mount that file system writable",
        // EPROTONOSUPPORT
        Some("93") => "load the network's kernel modules with `modprobe -a nf_tables xfrm_user`",
        _ => "follow the warning",
    }
}

/// Operations that a node has been retrying for a long time.
fn stuck(node: &NodeDiagnosis) -> Option<Problem> {
    let stuck = node.warnings.iter().filter(|warned| warned.stuck);
    let mut texts: Vec<&str> = stuck.map(|warned| warned.text.as_str()).collect();
    if texts.is_empty() {
        return None;
    }
    // Each attempt reorders the warnings, which must not count as a new finding.
    texts.sort_unstable();
    let text = format!("{} keeps retrying: {}", node.name, texts.join("; "));
    let means = "only what depends on that operation waits";
    let hint = "remove the cause; the agent then continues by itself";
    Some(broken(ProblemKind::Retrying, vec![node.name.clone()], text, means, hint))
}

/// Disks without IO weights. A hint only, since most machines are set up like this.
pub(super) fn disks(facts: &CellFacts, found: &mut Vec<Problem>) {
    let plain = |node: &&NodeDiagnosis| node.disk.is_some_and(|disk| disk.weighed == Some(false));
    let nodes: Vec<String> = facts.examined.values().filter(plain).map(|node| node.name.clone()).collect();
    if nodes.is_empty() {
        return;
    }
    let (disk, is) = if nodes.len() == 1 { ("disk", "is") } else { ("disks", "are") };
    let text = format!("the {disk} of {} {is} not shared by weight", list(&nodes));
    let means = "IO of batch and free tasks may slow down production";
    let hint = "use the IO scheduler bfq, or io.cost on cgroup v2";
    found.push(Problem {
        severity: Severity::Hint,
        ..note(ProblemKind::NoIoWeights, nodes, text, means, hint)
    });
}
