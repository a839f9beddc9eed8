//! What `covey run` says about a job with `copies = 2`.

use std::collections::BTreeSet;

use model::{
    job::{Job, container::Source},
    util::text::list,
};

/// A longer round trip slows down a database noticeably.
const MAX_ROUND_TRIP_US: u64 = 5_000;

/// The facts about a cell that limit what a mirror can promise.
#[derive(Debug, Clone, Default)]
pub struct Topology {
    /// The number of nodes that are not workers.
    pub full_nodes: usize,
    /// The nodes that can hold a copy of the job's volumes.
    pub candidates: Vec<Candidate>,
}

/// A node that can hold a copy.
#[derive(Debug, Clone)]
pub struct Candidate {
    pub name: String,
    /// The round trip from the placer, if it was measured. It is 0 for the placer itself.
    pub round_trip_us: Option<u64>,
    /// Whether the node already holds a copy.
    pub has_copy: bool,
}

/// Returns the notes for a job that has mirrored volumes.
pub fn warnings(job: &Job, topology: &Topology) -> Vec<String> {
    let all = [mirrored_along(job), too_few_nodes(topology), distance(&topology.candidates)];
    all.into_iter().flatten().map(|warning| format!("{}: {warning}", job.name)).collect()
}

fn mirrored_along(job: &Job) -> Option<String> {
    let mut names = BTreeSet::new();
    for task in job.templates().filter(|task| task.container.mirror_bytes().is_some()) {
        for volume in task.container.volumes.iter().filter(|volume| !volume.mirrored) {
            if let Source::Name(name) = &volume.source {
                names.insert(format!("`{name}`"));
            }
        }
    }
    let names = Vec::from_iter(names);
    (!names.is_empty()).then(|| {
        format!(
            "covey also mirrors {}, because all named volumes of a task share one disk image",
            list(&names)
        )
    })
}

fn too_few_nodes(topology: &Topology) -> Option<String> {
    match &topology.candidates[..] {
        [] => Some("no node can hold its mirrored volumes at present; `covey why` shows the reason".into()),
        [only] => Some(format!(
            "only {} can hold its mirrored volumes, so they have one copy and no failover until you add a node",
            only.name
        )),
        _ if topology.full_nodes == 2 => Some(
            "a cell of two nodes has one voter; if the voter fails, writes to mirrored volumes wait for \
             `covey cell recover --off`, so add a third node"
                .into(),
        ),
        _ => None,
    }
}

/// The placer only measures its own round trips. The one between two nodes lies between their difference and their sum.
fn distance(candidates: &[Candidate]) -> Option<String> {
    // Once the copies have their nodes, the distance to other nodes costs nothing.
    let is_placed = candidates.iter().filter(|node| node.has_copy).count() >= 2;
    let holders = candidates.iter().filter(|node| node.has_copy || !is_placed);
    let mut measured: Vec<_> = holders.filter_map(|node| Some((node.round_trip_us?, &node.name))).collect();
    measured.sort_unstable();
    let (far_us, far) = measured.pop()?;
    let (near_us, near) = *measured.first()?;
    let (next_us, next) = *measured.last()?;
    let round_trip = if far_us - near_us > MAX_ROUND_TRIP_US {
        format!("{near} and {far} takes at least {} ms", (far_us - near_us) / 1000)
    } else if far_us + next_us > MAX_ROUND_TRIP_US {
        format!("{next} and {far} may take up to {} ms", (far_us + next_us).div_ceil(1000))
    } else {
        return None;
    };
    Some(format!(
        "a round trip between {round_trip}; if they hold the two copies, each commit takes that much longer; \
         use `require` to keep the job on nodes that are close to each other"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cell(round_trips_us: &[u64]) -> Topology {
        let candidate = |(n, us): (usize, &u64)| Candidate {
            name: format!("n{n}"),
            round_trip_us: Some(*us),
            has_copy: false,
        };
        Topology {
            full_nodes: round_trips_us.len(),
            candidates: round_trips_us.iter().enumerate().map(candidate).collect(),
        }
    }

    #[test]
    fn a_mirror_in_a_cell_of_fewer_than_three_nodes_gets_a_warning() {
        assert!(too_few_nodes(&cell(&[0])).is_some_and(|text| text.contains("one copy")));
        assert!(too_few_nodes(&cell(&[0, 0])).is_some_and(|text| text.contains("recover")));
        assert_eq!(too_few_nodes(&cell(&[0, 0, 0])), None);
    }

    #[test]
    fn a_far_node_gets_no_warning_once_both_copies_are_elsewhere() {
        let warns = |holders: &[usize]| {
            let mut nodes = cell(&[0, 300, 80_000]).candidates;
            holders.iter().for_each(|at| nodes[*at].has_copy = true);
            distance(&nodes).is_some()
        };
        assert!(!warns(&[0, 1]));
        assert!(warns(&[0, 2]));
        assert!(warns(&[0]));
    }

    #[test]
    fn only_the_distance_between_possible_copies_gets_a_warning() {
        let warning = |round_trips_us: &[u64]| distance(&cell(round_trips_us).candidates);
        assert!(warning(&[0, 300, 8_000]).is_some_and(|text| text.contains("n0 and n2 takes at least 8 ms")));
        assert_eq!(warning(&[0, 5_000]), None);
        assert_eq!(warning(&[40_000]), None);
        assert!(warning(&[40_000, 40_300]).is_some_and(|text| text.contains("may take up to 81 ms")));
    }
}
