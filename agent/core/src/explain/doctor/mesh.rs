//! Findings about the mesh, which carries the traffic of tasks between nodes.

use wire::diagnosis::{MeshDiagnosis, NodeDiagnosis};

use super::{CellFacts, Problem, ProblemKind, broken, list, note};

/// Fewer rejected packets are normal while a node joins or is removed.
const MIN_REJECTED_PACKETS: u64 = 20;

pub(super) fn mesh_findings(facts: &CellFacts, node: &NodeDiagnosis) -> Vec<Problem> {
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
mod tests {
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
