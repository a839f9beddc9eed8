//! A voter is replaced while it is off, and the placer changes before it returns (PROTOCOL newest-placer, former-voter).

use agent_core::cell::placer_sources::{Acting, PlacerSources};
use model::ids::NodeId;

use crate::{
    runtime::{chance, run},
    seeds::{Violation, run_seeds, seeds},
    whole::{
        CONVERGENCE_TIMEOUT_MS, convergence,
        machine::NEWER,
        rules::Rule,
        simulation::Simulation,
        world::{TraceMode, World},
    },
};

/// The time for one change of the voters or of the leader.
const STEP_TIMEOUT_MS: u64 = 20_000;

impl World {
    /// The node that `id` takes for the placer. This stands in for `Cell::placer`.
    pub(in crate::whole) fn placer_of(&self, id: NodeId) -> Option<NodeId> {
        let agent = &self.agents[&id];
        let leader = agent.placer.leader().filter(|leader| agent.swim.alive().contains(leader));
        if self.disabled_rule == Some(Rule::NewestPlacer) && leader.is_some() {
            return leader;
        }
        let ledger = agent.placer.view.ledger();
        let sources = PlacerSources {
            leader,
            has_quorum: agent.placer.has_quorum(),
            delivered: agent.placer.view.delivered_activation(),
            session: agent.newest_placer,
            ledger: ledger.placer.map(|node| Acting { node, activation: ledger.activation }),
        };
        sources.choose(id)
    }

    /// The node `id` learns the voters from the response to a pull, which it sends to the node that it takes for the placer.
    fn pull_voters(&self, id: NodeId) {
        let source = self.placer_of(id).and_then(|placer| self.agents.get(&placer));
        if let Some(source) = source.filter(|_| self.disabled_rule != Some(Rule::FormerVoter)) {
            let view = &source.placer.view;
            self.agents[&id].placer.view.learn_voters(view.ledger().cell_generation(), view.voters());
        }
    }
}

fn has_lost_its_vote(cell: &Simulation, id: NodeId) -> Result<(), Violation> {
    let members = cell.cell.view(cell.cell.leader().ok_or("there is no leader")?).members();
    let is_replaced = members.nodes().all(|(node, _)| *node != id) && members.voter_ids().count() == 3;
    if is_replaced { Ok(()) } else { Err(format!("n{} is not replaced: {members:?}", id.0).into()) }
}

async fn scenario(without: Option<Rule>) -> Result<(), Violation> {
    let mut cell = Simulation::begin_at_level(4, 0, TraceMode::Off, without, Some(NEWER)).await;
    cell.stop_faults();
    cell.wait_until(CONVERGENCE_TIMEOUT_MS, convergence::has_converged).await?;
    // Another node is in the same rack, so this one does not get its vote back.
    let former = NodeId(1);
    if chance(700) {
        // It is then a follower rather than the leader when it goes off.
        cell.crash(former, false);
        cell.wait_until(CONVERGENCE_TIMEOUT_MS, convergence::has_converged).await?;
        cell.start(former).await;
        cell.wait_until(CONVERGENCE_TIMEOUT_MS, convergence::has_converged).await?;
    }

    cell.crash(former, true);
    cell.wait_until(STEP_TIMEOUT_MS, |cell| has_lost_its_vote(cell, former)).await?;
    let old_placer = cell.cell.leader().unwrap();
    cell.crash(old_placer, false);
    cell.wait_until(STEP_TIMEOUT_MS, |cell| has_lost_its_vote(cell, former)).await?;
    cell.start(old_placer).await;
    cell.wait_until(CONVERGENCE_TIMEOUT_MS, convergence::has_converged).await?;

    cell.start(former).await;
    // A real node never wins a pre-vote here, so it remains a follower of the old placer (PROTOCOL pre-vote).
    cell.cell.raft(former).unwrap().runtime_config().elect(false);
    cell.wait_until(CONVERGENCE_TIMEOUT_MS, convergence::has_converged).await?;
    let knows_the_voters = |cell: &Simulation| -> Result<(), Violation> {
        cell.world.lock().unwrap().pull_voters(former);
        let known = cell.cell.view(former).voters();
        let actual = cell.cell.view(cell.cell.leader().ok_or("there is no leader")?).voters();
        if known == actual {
            Ok(())
        } else {
            Err(format!("n{} knows {known:?} instead of {actual:?}", former.0).into())
        }
    };
    cell.wait_until(STEP_TIMEOUT_MS, knows_the_voters).await.map(drop)
}

fn first_failure(without: Option<Rule>) -> Option<String> {
    run_seeds(seeds(10), |seed| run(seed, scenario(without)).0)
        .map(|(seed, text)| format!("seed {seed}: {text}"))
}

#[test]
fn a_former_voter_finds_the_placer_and_learns_that_it_has_no_vote() {
    assert_eq!(first_failure(None), None);
}

#[test]
fn a_former_voter_that_trusts_its_raft_core_fails_a_check() {
    let failure = first_failure(Some(Rule::NewestPlacer)).unwrap();
    assert!(failure.contains("for the placer, which is"), "{failure}");
    let failure = first_failure(Some(Rule::FormerVoter)).unwrap();
    assert!(failure.contains("knows KnownVoters"), "{failure}");
}
