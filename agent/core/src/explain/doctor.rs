//! The checks of a cell and its nodes. They work on what the nodes have reported, without doing any I/O, and each
//! problem explains its effect and what to do.
//!
//! `covey why` shows the results of `without_probes`, and those of each node's [`SelfCheck`]. `covey cell doctor` asks
//! all nodes at once, and adds what only their responses can tell.

mod backups;
mod brake;
mod domains;
pub mod jobs;
mod memory;
pub(super) mod mirrors;
mod network;
mod node;
mod recovery;
pub mod tenants;
mod upgrade;
mod volumes;
pub mod voter_loss;
mod voters;
pub mod workers;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ledger::{Ledger, Rotation};
use model::fix::{Action, CellVerb, Fix};
use model::{
    ids::{NodeId, Principal},
    obstacle::{format_amount, resource_name},
    problem::{Problem, ProblemKind, Severity},
    resources::Resources,
    util::text::truncate,
};
use wire::diagnosis::{MeshDiagnosis, NodeDiagnosis, ProxyOverload, ServiceDiagnosis};

use crate::{cell::recovery::names, fair, monitoring::alerts::messages};

pub(crate) use model::util::text::list;

pub(crate) use self::brake::brake;
pub use self::domains::{failing_checkers, failing_domains, list_domains};
pub(crate) use self::voters::without_placer;

/// What the node that runs the checks knows about the cell.
#[derive(Debug, Default)]
pub struct CellFacts {
    pub this_node: NodeId,
    pub ledger: Arc<Ledger>,
    /// Who has asked. They see no details of the jobs that they may not read.
    pub reader: Option<Principal>,
    /// The level of the ledger.
    pub ledger_level: u32,
    /// The sum of all production and monitoring quotas.
    pub promised: Resources,
    /// The current time, in Unix milliseconds.
    pub now_ms: u64,
    /// All members and their names.
    pub roster: BTreeMap<NodeId, String>,
    /// The members that membership sees as alive.
    pub alive: BTreeSet<NodeId>,
    /// The voters, as far as this node knows.
    pub voters: BTreeSet<NodeId>,
    pub drained: BTreeSet<NodeId>,
    pub workers: BTreeSet<NodeId>,
    /// The results of the module `workers`.
    pub about_workers: Vec<Problem>,
    /// The nodes that have not returned since a recovery.
    pub unheard: BTreeSet<NodeId>,
    /// The reports of the nodes that responded.
    pub examined: BTreeMap<NodeId, NodeDiagnosis>,
    /// A ledger index that nodes outside of `examined` are known to have reached.
    pub known_index: u64,
    /// The nodes that did not respond, each with the error.
    pub unresponsive: BTreeMap<NodeId, String>,
    /// The unresponsive nodes whose connection failed because a certificate was expired or not yet valid.
    pub clock_conflicts: BTreeSet<NodeId>,
    /// The unresponsive nodes whose address is now used by a node of another cell.
    pub other_cells: BTreeSet<NodeId>,
    /// The unresponsive nodes that presented a certificate from another authority.
    pub other_authorities: BTreeSet<NodeId>,
    /// The command that makes another node trust this node's authority. Set only if a recovery created that
    /// authority.
    pub trust_command: Option<String>,
    pub domains: crate::network::domains::Domains,
}

/// The problems that follow from the ledger, and from the roles and versions of the nodes.
pub(super) fn without_probes(facts: &CellFacts) -> Vec<Problem> {
    let mut found = rotation_findings(&facts.ledger, facts.now_ms);
    found.extend(alert_findings(&facts.ledger, facts.now_ms));
    found.extend(backups::no_store(&facts.ledger));
    found.extend(node::versions(facts));
    recovery::recovery(facts, &mut found);
    if facts.can_judge_others() {
        voters::quorum(facts, &mut found);
        voters::votes_at_risk(facts, &mut found);
        voters::ledger_level(facts, &mut found);
        found.extend(upgrade::failed(facts));
    }
    found
}

/// All problems that `covey cell doctor` shows, the most severe first.
pub fn diagnose(facts: &CellFacts) -> Vec<Problem> {
    let mut found = without_probes(facts);
    found.extend(network::own_clock(facts));
    if facts.can_judge_others() {
        network::unresponsive_nodes(facts, &mut found);
        voters::placer(facts, &mut found);
        found.extend(upgrade::unfinished(facts));
        network::broken_connections(facts, &mut found);
        network::clocks(facts, &mut found);
        found.extend(network::paths::too_few_relays(facts));
        found.extend(voters::delays::findings(facts));
    }
    found.extend(of_examined_nodes(facts));
    for node in facts.examined.values() {
        // The mesh cannot store its peers on a failed disk, which has a finding of its own.
        if !node.disk_failed {
            found.extend(mesh_findings(facts, node));
        }
        found.extend(tenants::reached_limits(node));
        found.extend(node.unavailable_volumes.iter().map(volumes::unavailable));
        found.extend(node.mirror_issues.iter().flat_map(mirrors::findings));
    }
    found.extend(facts.examined.values().find_map(|node| node.brake).map(brake));
    found.extend(network::paths::relayed_pairs(facts));
    found.extend(unmet_promise(&facts.promised, &facts.examined.values().map(|node| &node.capacity).sum()));
    found.extend(domains::domains(&facts.domains, facts.now_ms));
    found.extend(facts.about_workers.iter().cloned());
    if let Some(reader) = &facts.reader {
        found =
            found.into_iter().map(|it| it.for_reader(|job| facts.ledger.may_read_job(reader, job))).collect();
    }
    found.sort_by_cached_key(|problem| {
        (problem.severity, problem.kind.to_string(), problem.nodes.clone(), problem.cause.clone())
    });
    found
}

/// The problems that each examined node could also find by itself.
fn of_examined_nodes(facts: &CellFacts) -> Vec<Problem> {
    let mut found = Vec::new();
    for node in facts.examined.values() {
        node::node_findings(facts, node, &mut found);
        found.extend(name_findings(node));
        found.extend(backups::missed(node, facts.now_ms));
        found.extend(backups::long_pauses(node));
        found.extend(jobs::findings(node));
    }
    memory::killed(facts, &mut found);
    node::warnings(facts, &mut found);
    node::disks(facts, &mut found);
    found
}

impl CellFacts {
    /// Returns the facts that the ledger has.
    pub fn of_ledger(ledger: &Arc<Ledger>) -> CellFacts {
        CellFacts {
            ledger: ledger.clone(),
            ledger_level: ledger.level,
            promised: ledger.promised(),
            roster: ledger.roster.iter().map(|(id, member)| (*id, member.name.clone())).collect(),
            drained: ledger.roster.iter().filter(|(_, member)| member.draining).map(|(id, _)| *id).collect(),
            workers: ledger.roster.keys().copied().filter(|node| ledger.is_worker(*node)).collect(),
            unheard: ledger.unheard(),
            ..CellFacts::default()
        }
    }

    /// A worker does not query other nodes, and they reject a node that was removed or has a wrong clock.
    fn can_judge_others(&self) -> bool {
        !self.workers.contains(&self.this_node)
            && !self.examined.get(&self.this_node).is_some_and(|me| me.removed)
            && network::own_clock(self).is_none()
    }

    fn name(&self, node: NodeId) -> String {
        self.roster.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }

    fn names(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<String> {
        nodes.into_iter().map(|node| self.name(node)).collect()
    }

    /// Returns the nodes that responded and are eligible to vote.
    fn examined_full_nodes(&self) -> BTreeSet<NodeId> {
        self.examined.keys().copied().filter(|node| !self.workers.contains(node)).collect()
    }

    /// The newest ledger entry that any node has.
    pub fn newest_ledger_index(&self) -> u64 {
        self.examined.values().map(|node| node.applied).fold(self.known_index, u64::max)
    }

    /// The voters, from the nodes' reports about themselves and, for the others, from this node.
    pub fn all_voters(&self) -> BTreeSet<NodeId> {
        let own = self.examined.values().filter(|node| node.voter).map(|node| node.node);
        // A node's report about itself has precedence.
        let told = self.voters.iter().copied().filter(|node| !self.examined.contains_key(node));
        own.chain(told).collect()
    }

    /// Returns how far each node's clock is ahead of the cell's time, or of the median if that time is not confirmed.
    pub fn clock_offsets_ms(&self) -> BTreeMap<NodeId, i64> {
        let mine = self.examined.get(&self.this_node).map(|me| me.peers.as_slice()).unwrap_or_default();
        let mut ahead: BTreeMap<NodeId, i64> =
            mine.iter().filter_map(|reach| Some((reach.node, reach.clock_offset_ms?))).collect();
        ahead.insert(self.this_node, 0);
        let mut sorted: Vec<i64> = ahead.values().copied().collect();
        sorted.sort_unstable();
        let median = sorted.get((sorted.len() - 1) / 2).copied().unwrap_or(0);
        let middle =
            self.examined.get(&self.this_node).and_then(|me| me.cell_time_ahead_ms).unwrap_or(median);
        ahead.into_iter().map(|(node, ms)| (node, ms.saturating_sub(middle))).collect()
    }
}

/// Creates a problem with the severity `Broken`.
fn broken(kind: ProblemKind, nodes: Vec<String>, cause: String, effect: &str, hint: &str) -> Problem {
    Problem { nodes, effect: effect.into(), hint: hint.into(), ..Problem::new(Severity::Broken, kind, cause) }
}

/// Creates a problem with the severity `Waiting`.
fn at_risk(kind: ProblemKind, nodes: Vec<String>, cause: String, effect: &str, hint: &str) -> Problem {
    Problem { severity: Severity::Waiting, ..broken(kind, nodes, cause, effect, hint) }
}

/// Creates a problem with the severity `Note`.
fn note(kind: ProblemKind, nodes: Vec<String>, cause: String, effect: &str, hint: &str) -> Problem {
    Problem { severity: Severity::Note, ..broken(kind, nodes, cause, effect, hint) }
}

/// Formats a duration such as `90 s` or `3 h`, rounded down to the largest unit that gives a value of at
/// least 2.
pub(super) fn approximate_duration(ms: u64) -> String {
    match ms / 1000 {
        s @ 0..120 => format!("{s} s"),
        s @ 120..7200 => format!("{} min", s / 60),
        s @ 7200..172_800 => format!("{} h", s / 3600),
        s => format!("{} days", s / 86_400),
    }
}

// Checks that the cell has enough capacity for its quotas.

/// Reports production quotas that exceed the cell's capacity, in which case even jobs within their quota may
/// not run.
pub(crate) fn unmet_promise(promised: &Resources, capacity: &Resources) -> Option<Problem> {
    let (name, promised, has) = capacity.first_shortage(promised)?;
    let promised = format_amount(name, promised);
    let has = format_amount(name, has);
    let name = resource_name(name);
    let text =
        format!("{name}: the quotas of production promise {promised}, and the nodes that respond have {has}");
    let effect = "jobs within their quota may have to wait".into();
    let problem = Problem { effect, ..Problem::new(Severity::Waiting, ProblemKind::Promised, text) };
    Some(problem.with_fix(CellVerb::ListQuotas, "shows the quotas; lower them, or add nodes"))
}

// Findings that explain why an alert would not reach anyone.

/// Reports receivers to which delivery is failing. `now_ms` is Unix time.
fn failing_receivers(ledger: &Ledger, now_ms: u64) -> Vec<Problem> {
    let failing =
        ledger.settings.alerts.receivers.iter().filter_map(|(name, receiver)| {
            let failure = ledger.alerts.failures.get(&receiver.key(name))?;
            let time = approximate_duration(now_ms.saturating_sub(failure.since_ms));
            let text = format!("the receiver {name} has not accepted alerts for {time}: {}", failure.text);
            let waiting = messages::receiver(ledger, name, receiver).waiting;
            let means = format!(
                "its notifications are not delivered, and covey keeps retrying; queued alerts: {waiting}"
            );
            let hint = format!(
                "repair it, give it another URL with covey cell alert set, \
             or remove it with its queued alerts: covey cell alert rm --receiver {name}"
            );
            let problem = at_risk(ProblemKind::Receiver, Vec::new(), text, &means, &hint);
            Some(problem.with_fix(
                Action::covey(["cell", "alert", "ls"]),
                "shows the receivers and their queued alerts",
            ))
        });
    failing.collect()
}

/// Returns all findings about alerts. `now_ms` is Unix time.
fn alert_findings(ledger: &Ledger, now_ms: u64) -> Vec<Problem> {
    let mut found = failing_receivers(ledger, now_ms);
    let rules = ledger.alert_rules();
    let idle = rules.iter().filter(|it| ledger.check_rule(&it.owner, &it.rule).is_err());
    let idle: Vec<String> = idle.map(|it| format!("{}/{}", it.owner, it.rule.name)).collect();
    if let Some(first) = idle.first() {
        let text = format!("alert rules refer to jobs that do not exist or have no metrics: {}", list(&idle));
        let hint =
            format!("covey cell alert ls shows details; covey cell alert rm {first} deletes that rule");
        found.push(note(ProblemKind::AlertRule, Vec::new(), text, "these rules have no data", &hint));
    }
    if ledger.settings.alerts.receivers.is_empty() && ledger.alerts.alerts.values().any(|it| it.is_firing()) {
        let text = "alerts are firing, but the cell has no receiver".to_owned();
        let means = "only covey cell alert ls and the page show them";
        found.push(note(ProblemKind::Receiver, Vec::new(), text, means, "see covey cell alert set --help"));
    }
    found
}

// Findings about a rotation of the cell's authority.

/// A rotation that takes this much longer than its grace period is stuck, in milliseconds.
const MAX_DELAY_MS: u64 = 5 * 60_000;

/// Reports a rotation that is advisable or unfinished, and any nodes that missed one. `now_ms` is Unix time.
pub(crate) fn rotation_findings(ledger: &Ledger, now_ms: u64) -> Vec<Problem> {
    let mut found = Vec::from_iter(ledger.running_rotation().map(|it| unfinished(ledger, it, now_ms)));
    let holders: Vec<&str> = ledger.former_key_holders.keys().map(String::as_str).collect();
    if !holders.is_empty() && ledger.running_rotation().is_none() {
        let text = format!("{} may have kept the key of the cell's authority", list(&holders));
        let means = "whoever has the disk of a former full node may be able to decrypt secrets and pose as any node or user";
        let hint = "replace the key with `covey cell rotate`, which ends all tokens and locks out the nodes and users that are not connected; if you still trust the machine, run `covey cell rotate --dismiss`";
        found.push(note(ProblemKind::RotationAdvised, Vec::new(), text, means, hint));
    }
    let missed = names(ledger, ledger.missed_rotation());
    if !missed.is_empty() {
        let address = ledger.placer.and_then(|node| ledger.roster.get(&node)?.addr.as_deref());
        let hint = format!(
            "make a token with `covey cell token`, then run there: covey cell recover trust {} --token TOKEN; if it is lost with its volumes: covey node rm NAME",
            address.unwrap_or("HOST:PORT")
        );
        let text = format!("{} missed a rotation of the cell's authority", list(&missed));
        let means = "the cell refuses such a node; with a new token it returns with its id, its volumes and its tasks";
        found.push(broken(ProblemKind::MissedRotation, missed, text, means, &hint));
    }
    found
}

fn unfinished(ledger: &Ledger, rotation: &Rotation, now_ms: u64) -> Problem {
    let age_ms = now_ms.saturating_sub(rotation.started_ms);
    let waiting = rotation.waiting.difference(&rotation.missed).copied();
    let nodes = names(ledger, waiting.filter(|node| ledger.roster.contains_key(node)));
    let waits_for = match rotation.grace_ends_ms().filter(|end_ms| *end_ms > now_ms) {
        Some(end_ms) => format!("users, for {} more", approximate_duration(end_ms - now_ms)),
        None if nodes.is_empty() => "the placer".into(),
        None => list(&nodes),
    };
    let text = format!(
        "the rotation of the cell's authority that began {} ago is not finished: it waits for {waits_for}",
        approximate_duration(age_ms)
    );
    let hint = "wait, or end the wait with `covey cell rotate --finish`: users who have not connected since then need a new token; a rotation needs a majority of the voters";
    let found =
        broken(ProblemKind::RotationUnfinished, nodes, text, "the old authority is still accepted", hint);
    let is_stuck = age_ms > rotation.grace_ms.saturating_add(MAX_DELAY_MS);
    Problem { severity: if is_stuck { Severity::Broken } else { Severity::Note }, ..found }
}

// Findings about the mesh, which carries the traffic of tasks between nodes.

/// Fewer rejected packets are normal while a node joins or is removed.
const MIN_REJECTED_PACKETS: u64 = 20;

fn mesh_findings(facts: &CellFacts, node: &NodeDiagnosis) -> Vec<Problem> {
    let Some(mesh) = &node.mesh else { return Vec::new() };
    let name = &node.name;
    let found = [
        unanswered(facts, name, mesh),
        fragments(facts, name, mesh),
        saturated(name, mesh),
        rejected(name, mesh),
    ];
    found.into_iter().flatten().collect()
}

fn unanswered(facts: &CellFacts, name: &str, mesh: &MeshDiagnosis) -> Option<Problem> {
    if mesh.unanswered.is_empty() {
        return None;
    }
    let peers = facts.names(mesh.unanswered.iter().copied());
    let text = format!("{name}'s mesh completes no handshake with {}", list(&peers));
    let means = "the nodes are alive, but their tasks cannot reach each other";
    let hint = "check that the process covey-mesh runs on these nodes, and that no firewall between them blocks \
                WireGuard on the agents' UDP port";
    Some(broken(ProblemKind::MeshHandshake, vec![name.to_owned()], text, means, hint))
}

fn fragments(facts: &CellFacts, name: &str, mesh: &MeshDiagnosis) -> Option<Problem> {
    let narrowest = mesh.narrow_paths.iter().min_by_key(|path| path.mtu)?;
    let alike = mesh.narrow_paths.iter().filter(|path| path.mtu == narrowest.mtu);
    let peers = facts.names(alike.map(|path| path.node));
    let text = format!(
        "on {name}, the path to {} carries {} bytes, not {}",
        list(&peers),
        narrowest.mtu,
        narrowest.needed_mtu
    );
    let means = "large packets between tasks are fragmented, which is slower and takes more CPU";
    let hint = "raise the link's MTU, or connect the nodes directly: covey needs no VPN, because it encrypts its traffic";
    Some(note(ProblemKind::Fragments, vec![name.to_owned()], text, means, hint))
}

fn saturated(name: &str, mesh: &MeshDiagnosis) -> Option<Problem> {
    let text =
        format!("{name}'s mesh uses a whole core and drops {} % of its packets", mesh.dropped_percent?);
    let means =
        "within the last ten minutes, encryption has limited the traffic between this node and others";
    let hint = "spread the busiest tasks over more nodes, or give them network = \"host\" and use the nodes' own addresses";
    Some(broken(ProblemKind::Saturated, vec![name.to_owned()], text, means, hint))
}

fn rejected(name: &str, mesh: &MeshDiagnosis) -> Option<Problem> {
    let counts = [
        (mesh.forged, "forged"),
        (mesh.replayed, "replayed"),
        (mesh.unknown_sender, "from unknown or removed nodes"),
        (mesh.wrong_address, "with a forbidden address"),
        (mesh.rate_limited, "over the rate limit for handshakes"),
        (mesh.not_relayed, "that it was asked to relay for a stranger"),
    ];
    let total = counts.iter().map(|(count, _)| *count).fold(0, u64::saturating_add);
    if total < MIN_REJECTED_PACKETS {
        return None;
    }
    let occurred = counts.iter().filter(|(count, _)| *count > 0);
    let reasons: Vec<String> = occurred.map(|(count, why)| format!("{count} {why}")).collect();
    let text = format!("{name}'s mesh has recently rejected {total} packets: {}", reasons.join(", "));
    let hint = "if a removed node is still running, shut it down; otherwise find the sender with tcpdump on the agent's UDP port";
    let means = "none of these packets reached a task";
    Some(note(ProblemKind::RejectedPackets, vec![name.to_owned()], text, means, hint))
}

#[cfg(test)]
mod tests;

// Findings about service discovery: why job names do not work on a node, or soon will not.

/// The conntrack table counts as nearly full above this percentage.
const MAX_TRACKED_PERCENT: u64 = 80;

/// Reports problems with service discovery on a node.
pub fn name_findings(node: &NodeDiagnosis) -> Vec<Problem> {
    let Some(services) = &node.services else { return Vec::new() };
    let ServiceDiagnosis { problem, tracked_connections, max_connections, short_timeouts, firewalls, .. } =
        services;
    let name = &node.name;
    let mut found = Vec::new();
    if let Some(network) = &services.network_problem {
        let means =
            &format!("private tasks cannot start on {name}, or cannot reach all other tasks from there");
        let text = network.text.clone();
        found.push(broken(ProblemKind::TaskNetwork, vec![name.clone()], text, means, &network.hint));
    } else if let Some(problem) = problem {
        let text = format!("job names do not work on {name}: {problem}");
        let means = "its tasks reach other jobs only by the addresses that `covey job endpoints` lists";
        let hint = "fix the cause; the agent retries every few seconds";
        found.push(broken(ProblemKind::Names, vec![name.clone()], text, means, hint));
    }
    if *max_connections > 0 && tracked_connections.saturating_mul(100) / max_connections > MAX_TRACKED_PERCENT
    {
        let text = format!("{name} tracks {tracked_connections} connections (limit {max_connections})");
        let means = "when the table is full, the kernel drops all new connections, those of other programs too; \
                     a larger table costs about 300 bytes for each connection";
        let hint = format!("sysctl -w net.netfilter.nf_conntrack_max={}", max_connections * 4);
        found.push(broken(ProblemKind::Connections, vec![name.clone()], text, means, &hint));
    }
    if !short_timeouts.is_empty() {
        let text =
            format!("{name} stops tracking idle connections too early, and its agent cannot change that");
        let means =
            "a connection to a service address or a published port can break while it waits for a response";
        let hint = format!("sysctl -w {}", short_timeouts.join(" "));
        found.push(note(ProblemKind::IdleConnections, vec![name.clone()], text, means, &hint));
    }
    found.extend(services.proxy_overload.map(|overload| overload_finding(name, overload)));
    for firewall in firewalls {
        let text = format!("the firewall {} on {name} drops connections to tasks", firewall.name);
        let means =
            "tasks on that node may fail to resolve names, to reach other tasks, or to reach the outside";
        let hint = firewall.commands.join("; ");
        let problem = broken(ProblemKind::Firewall, vec![name.clone()], text, means, &hint);
        let shell = |line: &String| Action::Shell { words: line.split(' ').map(String::from).collect() };
        let text =
            "as root on that node; lowers security: the firewall no longer filters tasks or covey's port";
        let mut problem = problem.with_fix(CellVerb::Doctor, "checks the firewalls of all nodes");
        problem.fixes.push(Fix::steps(firewall.commands.iter().map(shell).collect(), text));
        // Nodes with different firewalls need different commands.
        found.push(Problem { topic: Some(firewall.name.clone()), ..problem });
    }
    found
}

fn overload_finding(node: &str, overload: ProxyOverload) -> Problem {
    let limit = overload.limit;
    let nodes = vec![node.to_owned()];
    let raise = "covey set root/covey-proxy task.memory=SIZE raises the limit";
    if overload.has_shed {
        let text = format!("the proxy on {node} is overloaded: it has almost run out of memory");
        let means = "the node has closed connections, starting with the clients that had the most";
        return broken(ProblemKind::ProxyOverload, nodes, text, means, raise);
    }
    if overload.is_full {
        let text =
            format!("the proxy on {node} is overloaded: it has reached its limit of {limit} connections");
        let means = "the node has refused new connections to all domains; open connections keep working";
        return broken(ProblemKind::ProxyOverload, nodes, text, means, raise);
    }
    let text = format!("a client has used up its share of the {limit} connections of the proxy on {node}");
    let hint = format!(
        "{raise}; if the client is your load balancer, and you trust it to state its clients' addresses: \
         covey cell set trusted-proxies=NETWORK"
    );
    let means = "the node has refused further connections of that client";
    note(ProblemKind::ProxyClient, nodes, text, means, &hint)
}

// A node's periodic self-check: when it runs, which peers it pings, and the findings that it reports in
// `NodeInfo::findings`.

const MAX_FINDINGS: usize = 16;
/// The maximum number of findings about relayed paths.
const MAX_RELAYED_PATHS: usize = 4;
const MAX_TEXT_BYTES: usize = 400;
const CHECK_INTERVAL_MS: u64 = 60_000;
/// The shorter check interval used after the agent starts, while there is a problem, and behind a router.
const RECHECK_INTERVAL_MS: u64 = 15_000;
/// The number of peers pinged in each check. Two other clocks are enough to tell whether the local one is
/// wrong.
const PINGED_NODES: usize = 2;

/// The state that a node carries from one self-check to the next.
#[derive(Debug, Default)]
pub struct SelfCheck {
    findings: Vec<Problem>,
    checks: usize,
    /// The highest ledger index among the peers of the last check. `was_behind` records whether this node
    /// lagged far behind it.
    seen_index: u64,
    was_behind: bool,
    /// The findings about relayed paths.
    relayed: Vec<Problem>,
    /// Whether the node is behind a router or uses a relay, so that its paths are likely to change.
    needs_relays: bool,
}

impl SelfCheck {
    /// The time until the next check.
    pub fn pause_ms(&self) -> u64 {
        let is_wrong = self.findings.iter().any(|finding| finding.severity.is_problem());
        if self.checks == 0 || is_wrong || self.was_behind || self.needs_relays {
            RECHECK_INTERVAL_MS
        } else {
            CHECK_INTERVAL_MS
        }
    }

    /// Chooses the peers for the next check: two of `neighbours`, round-robin, plus any that the last check
    /// could not reach.
    pub fn peers(&self, neighbours: &[NodeId]) -> BTreeSet<NodeId> {
        let first = (self.checks * PINGED_NODES).checked_rem(neighbours.len()).unwrap_or(0);
        let next = neighbours.iter().cycle().skip(first).take(PINGED_NODES).copied();
        next.chain(self.findings.iter().filter_map(|finding| finding.peer)).collect()
    }

    /// Records the node's relayed paths. [`SelfCheck::judge`] reports them, so that `covey node ls` can show them.
    pub fn note_paths(&mut self, own: &NodeDiagnosis, ledger: &Ledger) {
        let paths = own.relayed_paths().iter().take(MAX_RELAYED_PATHS);
        self.relayed = paths.map(|path| network::paths::relayed(ledger, own.node, path)).collect();
        self.needs_relays = !self.relayed.is_empty() || ledger.is_closed(own.node);
    }

    /// Evaluates a diagnosis, and returns the findings if they changed. Existing findings keep their start
    /// time.
    ///
    /// `alive` names the live nodes that were pinged. `clock_conflicts` names the nodes whose certificates
    /// were rejected because of clock skew. `now_ms` is Unix time.
    pub fn judge(
        &mut self,
        mut own: NodeDiagnosis,
        mut alive: BTreeMap<NodeId, String>,
        clock_conflicts: &BTreeMap<NodeId, String>,
        now_ms: u64,
    ) -> Option<Vec<Problem>> {
        own.peers.retain(|peer| !own.removed && alive.contains_key(&peer.node));
        alive.insert(own.node, own.name.clone());
        // In a busy cell, every copy lags slightly, so compare against the index that the peers had at the
        // previous check.
        let seen_index = own.peers.iter().filter_map(|peer| peer.applied).max().unwrap_or(0);
        let known_index = std::mem::replace(&mut self.seen_index, seen_index);
        self.was_behind = seen_index.saturating_sub(own.applied) > node::MAX_LEDGER_LAG;
        self.checks += 1;
        let this_node = own.node;
        let examined = [(own.node, own.clone())].into();
        let facts =
            CellFacts { this_node, now_ms, roster: alive, examined, known_index, ..CellFacts::default() };
        let mut found: Vec<Problem> = own_findings(&facts, &own).collect();
        for peer in &own.peers {
            found.extend(
                peer.error.as_ref().map(|why| network::no_connection(&facts, own.node, peer.node, why)),
            );
        }
        for (id, name) in clock_conflicts {
            found.push(Problem { peer: Some(*id), ..network::clock_conflict(name, "") });
        }
        found.extend(self.relayed.iter().cloned());
        // The problems of many jobs must not hide a finding about the node.
        let of_jobs = [ProblemKind::BackupPause, ProblemKind::VolumeFull, ProblemKind::Killed];
        found.sort_by_key(|problem| (of_jobs.contains(&problem.kind), problem.severity));
        found.truncate(MAX_FINDINGS);
        // Tenants get the room that is left, so that they cannot hide a finding about the node.
        let room = MAX_FINDINGS - found.len();
        let limits = fair::take(own.tenant_limits.clone(), room, |reached| reached.owner.clone());
        found.extend(limits.into_iter().map(|reached| tenants::reached_limit(&reached, &own.name)));
        let found = found.into_iter().map(|problem| self.to_report(problem, now_ms)).collect();
        (std::mem::replace(&mut self.findings, found) != self.findings).then(|| self.findings.clone())
    }

    /// Keeps only what the placer receives, so that a change of another field causes no report.
    fn to_report(&self, problem: Problem, now_ms: u64) -> Problem {
        let Problem { severity, kind, cause, hint, peer, owner, topic, .. } = problem;
        let topic = topic.map(|topic| truncate(topic, MAX_TEXT_BYTES));
        let is_same =
            |old: &&Problem| old.kind == kind && old.peer == peer && old.owner == owner && old.topic == topic;
        let since_ms = self.findings.iter().find(is_same).map_or(Some(now_ms), |old| old.since_ms);
        let hint = truncate(hint, MAX_TEXT_BYTES);
        let cause = truncate(cause, MAX_TEXT_BYTES);
        Problem { hint, peer, owner, topic, since_ms, ..Problem::new(severity, kind, cause) }
    }
}

fn own_findings(facts: &CellFacts, own: &NodeDiagnosis) -> impl Iterator<Item = Problem> {
    let mut found = Vec::from_iter(network::own_clock(facts));
    if found.is_empty() {
        network::clocks(facts, &mut found);
    }
    found.extend(of_examined_nodes(facts));
    found.into_iter().filter(|finding| finding.nodes.contains(&own.name))
}

#[cfg(test)]
mod mesh_tests {
    use model::ids::NodeId;
    use wire::diagnosis::NarrowPath;

    use super::*;

    fn texts(mesh: MeshDiagnosis) -> Vec<String> {
        let facts = CellFacts { roster: [(NodeId(2), "n2".to_owned())].into(), ..CellFacts::default() };
        let node = NodeDiagnosis { name: "n1".into(), mesh: Some(mesh), ..NodeDiagnosis::default() };
        mesh_findings(&facts, &node).into_iter().map(|found| found.cause).collect()
    }

    #[test]
    fn each_problem_of_the_mesh_is_named_but_a_few_rejected_packets_are_not() {
        let few = MeshDiagnosis { replayed: 3, ..MeshDiagnosis::default() };
        assert!(texts(few.clone()).is_empty());
        let mesh = MeshDiagnosis {
            unanswered: vec![NodeId(2)],
            narrow_paths: vec![NarrowPath { node: NodeId(2), mtu: 1280, needed_mtu: 1340 }],
            dropped_percent: Some(2),
            forged: 30,
            ..few
        };
        let expected = [
            "n1's mesh completes no handshake with n2",
            "on n1, the path to n2 carries 1280 bytes, not 1340",
            "n1's mesh uses a whole core and drops 2 % of its packets",
            "n1's mesh has recently rejected 33 packets: 30 forged, 3 replayed",
        ];
        assert_eq!(texts(mesh), expected);
    }
}
