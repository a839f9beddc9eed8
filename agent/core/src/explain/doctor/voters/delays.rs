//! Findings about what slows down the voters. The timeouts adapt to both distance and disks, so these are hints.

use wire::diagnosis::NodeDiagnosis;

use crate::explain::doctor::{CellFacts, Problem, ProblemKind, Severity, broken};

const SLOW_FLUSH_MS: u64 = 250;
const FAR_MAJORITY_MS: u64 = 100;

pub(crate) fn findings(facts: &CellFacts) -> Vec<Problem> {
    let found = voters(facts).filter_map(slow_disk).chain(far_voters(facts));
    found.map(|found| Problem { severity: Severity::Hint, ..found }).collect()
}

/// Returns what may be holding up an election and how to fix it, if anything is known.
pub(super) fn election_hint(facts: &CellFacts) -> Option<String> {
    for from in voters(facts) {
        let is_cut = |to: &&NodeDiagnosis| from.ping_to(to.node).is_some_and(|ping| ping.error.is_some());
        if let Some(to) = voters(facts).find(is_cut) {
            return Some(format!("allow UDP 7411 between the voters {} and {}", from.name, to.name));
        }
    }
    let delay = findings(facts).into_iter().next()?;
    Some(format!("elections take longer because {}; {}", delay.cause, delay.hint))
}

fn voters(facts: &CellFacts) -> impl Iterator<Item = &NodeDiagnosis> {
    facts.examined.values().filter(|node| node.voter)
}

fn slow_disk(voter: &NodeDiagnosis) -> Option<Problem> {
    let flush_ms = voter.flush_ms.filter(|ms| *ms >= SLOW_FLUSH_MS)?;
    let text = format!("the voter {} takes {flush_ms} ms to flush its disk", voter.name);
    let means = "each change waits for the disks of a majority of the voters";
    let hint = "move its data directory to a faster disk";
    Some(broken(ProblemKind::SlowVoterDisk, vec![voter.name.clone()], text, means, hint))
}

/// Reports a cell in which even the best-placed voter is far from a majority.
fn far_voters(facts: &CellFacts) -> Option<Problem> {
    let all = facts.all_voters();
    let to_majority_us = |voter: &NodeDiagnosis| {
        // The voter itself counts as near, and so does any voter that it has not measured.
        let measured = all.iter().map(|other| voter.ping_to(*other).and_then(|ping| ping.network_rtt_us));
        let mut round_trips: Vec<u64> = measured.map(Option::unwrap_or_default).collect();
        round_trips.sort_unstable();
        round_trips.get(all.len() / 2).copied()
    };
    let round_trip_ms = voters(facts).filter_map(to_majority_us).min()? / 1000;
    if round_trip_ms < FAR_MAJORITY_MS {
        return None;
    }
    let text = format!("the voters are far apart, and need {round_trip_ms} ms to reach a majority");
    let means = "changes and failovers take longer";
    let hint = "run most of the voters close to each other";
    Some(broken(ProblemKind::FarVoters, facts.names(all), text, means, hint))
}
