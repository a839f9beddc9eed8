//! What must be true some time after the last fault.

use std::{collections::BTreeSet, sync::Arc};

use agent_core::{network::services::Phase, place::RolloutStatus};
use ledger::{Ledger, UpdateState};
use model::{
    ids::{JobKey, NodeId, TaskKey},
    obstacle::Infeasible,
    volume::Unavailability,
};
use placement::intent::DesiredJob;

use super::{
    agent::Agent,
    checks::{going_back, updates_end},
    machine::Defect,
    simulation::Simulation,
    world::World,
};
use crate::seeds::Violation;

/// The node that acts as the placer, with the newest ledger.
pub(super) fn active_placer(world: &World) -> Option<(NodeId, &Agent, Arc<Ledger>)> {
    let acting = world.agents.iter().filter(|(_, agent)| agent.placer.lease.activation().is_some());
    let (id, agent) = acting.max_by_key(|(_, agent)| agent.placer.lease.activation())?;
    Some((*id, agent, world.ledger(*id)))
}

fn no_placer(world: &World) -> Violation {
    let ledgers: Vec<String> = world.agents.values().map(|agent| agent.placer.shown()).collect();
    Violation(format!("no node acts as the placer: {ledgers:#?}"))
}

/// Checks that each desired index runs on a node in `side`, unless there is no capacity for it. Batch tasks
/// may also have finished.
pub(super) fn has_recovered(simulation: &Simulation, side: &BTreeSet<NodeId>) -> Result<(), Violation> {
    // A change of voters that was chosen before the last node died may still need that node.
    if simulation.majority_side().is_none_or(|now| now != *side) {
        return Ok(());
    }
    let world = simulation.world.lock().unwrap();
    let Some((id, agent, ledger)) = active_placer(&world) else { return Err(no_placer(&world)) };
    if !side.contains(&id) {
        return Err(format!("n{} acts on the wrong side of {side:?}", id.0).into());
    }
    let running = world.checks.running();
    for (key, job, _) in ledger.desired_tasks() {
        let runs = running.get(&(job.clone(), key.index));
        let here = runs.is_some_and(|runs| runs.iter().any(|(id, run)| run.key == key && side.contains(id)));
        if !here
            && !lacks_capacity(agent, key)
            && !waits_for_job(agent, job)
            && !waits_for_its_node(agent, key)
            && defect(agent, key) != Some(Defect::Crashes)
            && !keeps_crashing_version(agent, key)
        {
            return Err(format!("{job}/{} does not run: {:?}", key.index, agent.placer.core.plan()).into());
        }
    }
    Ok(())
}

fn desired_job(agent: &Agent, key: TaskKey) -> Option<&DesiredJob> {
    agent.placer.core.view()?.0.by_uid(key.uid)
}

/// Returns the permanent defect of the program that the task should run, if it has one.
fn defect(agent: &Agent, key: TaskKey) -> Option<Defect> {
    let template = desired_job(agent, key)?.template(key.index)?;
    Defect::of(&template.env, &template.request).filter(|defect| defect.is_lasting())
}

/// Whether the task keeps an old version that crashes, because the planner finds no place for the new one.
fn keeps_crashing_version(agent: &Agent, key: TaskKey) -> bool {
    let core = &agent.placer.core;
    let (Some((_, view)), Some(plan)) = (core.view(), core.plan()) else { return false };
    let mut copies = view.nodes.values().filter_map(|node| node.tasks.get(&key));
    plan.blocked.contains_key(&key) && copies.any(|copy| copy.failures > 1)
}

/// Whether the task is waiting because the node with its volume is gone or drained.
fn waits_for_its_node(agent: &Agent, key: TaskKey) -> bool {
    let core = &agent.placer.core;
    let (Some((_, view)), Some(plan)) = (core.view(), core.plan()) else { return false };
    let is_drained = |name: &String| view.nodes.values().any(|node| node.name == *name && node.draining);
    let mut obstacles = plan.pending.get(&key).into_iter().flat_map(|pending| pending.obstacles.iter());
    obstacles.any(|obstacle| match &obstacle.reason {
        Infeasible::Volume { .. } => obstacle.nodes.iter().any(is_drained),
        Infeasible::VolumeUnavailable(volume) => volume.cause == Unavailability::NodeGone,
        _ => false,
    })
}

fn lacks_capacity(agent: &Agent, key: TaskKey) -> bool {
    let Some(plan) = agent.placer.core.plan() else { return false };
    let Some(pending) = plan.pending.get(&key) else { return false };
    let mut short = pending.obstacles.iter().map(|o| &o.reason);
    !pending.unknown
        && short.clone().any(|no| {
            matches!(
                no,
                Infeasible::InsufficientResource { .. } | Infeasible::Draining | Infeasible::ReservedForOther
            )
        })
        && short.all(|no| {
            matches!(
                no,
                Infeasible::InsufficientResource { .. }
                    | Infeasible::Draining
                    | Infeasible::ReservedForOther
                    | Infeasible::Gone
                    | Infeasible::Volume { .. }
            )
        })
}

/// Whether the job starts after another one, whose rollout is not complete.
fn waits_for_job(agent: &Agent, name: &JobKey) -> bool {
    let core = &agent.placer.core;
    let Some(job) = core.view().and_then(|(intent, _)| intent.jobs.get(name)) else { return false };
    let queued = job.record.queued
        || job.record.open_update().is_some_and(|update| update.state == UpdateState::Queued);
    let mut after = job.job.iter().flat_map(|job| &job.after);
    queued
        && after.any(|other| {
            let other = JobKey { owner: name.owner.clone(), name: other.clone() };
            core.rollout_status(&other) != Some(RolloutStatus::Complete)
        })
}

/// Checks that exactly the desired copies run, and that the placer has nothing left to do.
pub(super) fn has_converged(simulation: &Simulation) -> Result<(), Violation> {
    let world = simulation.world.lock().unwrap();
    let Some((placer, agent, ledger)) = active_placer(&world) else { return Err(no_placer(&world)) };
    let core = &agent.placer.core;
    let Some(plan) = core.plan().filter(|plan| plan.is_empty()) else {
        return Err("a plan is not carried out".into());
    };
    if world.pending_requests > 0 {
        return Err(format!("{} requests are not answered", world.pending_requests).into());
    }
    let mut running = world.checks.running();
    for (key, job, _) in ledger.desired_tasks() {
        let runs = running.remove(&(job.clone(), key.index)).unwrap_or_default();
        if waits_for_job(agent, job) {
            continue;
        }
        // A task with a volume on a drained node cannot move. It waits there for its back-off.
        let waits =
            usize::from(lacks_capacity(agent, key) || runs.is_empty() && plan.blocked.contains_key(&key));
        let mine = runs.iter().filter(|(_, run)| run.key == key).count();
        if let Some(job) = desired_job(agent, key) {
            // An update that cannot be placed waits for its deadline, and the default deadline is longer than
            // a run.
            let no_place = |key| plan.blocked.contains_key(&key) || lacks_capacity(agent, key);
            let names_deadline = ledger.jobs[&job.key].document.get("update").is_some();
            if names_deadline || !job.indexes().any(|index| no_place(job.task(index))) {
                updates_end::has_ended(job)?;
            }
            // The old copy stays if the new version cannot be placed or never becomes ready.
            if !plan.blocked.contains_key(&key) && defect(agent, key).is_none() {
                going_back::has_its_versions(job, &runs, &world.agents)?;
            }
        }
        if defect(agent, key) == Some(Defect::Crashes) && runs.len() <= 1 && mine == runs.len() {
            continue;
        }
        if (runs.len(), mine) != (1 - waits, 1 - waits) {
            return Err(format!("{job}/{} runs as {runs:?}: {plan:?}", key.index).into());
        }
        let drained = |node: &NodeId| ledger.roster.get(node).is_some_and(|member| member.draining);
        if let Some((node, run)) = runs.iter().find(|(node, _)| drained(node))
            && !plan.blocked.contains_key(&key)
        {
            return Err(format!("{run} stays on n{}, which is drained: {plan:?}", node.0).into());
        }
    }
    if let Some((name, runs)) = running.into_iter().find(|(_, runs)| !runs.is_empty()) {
        return Err(format!("{}/{} runs as {runs:?}, but is not wanted", name.0, name.1).into());
    }
    for (name, record) in &ledger.jobs {
        let mut keys = record.desired_indexes().map(|index| TaskKey { uid: record.uid, index });
        // A task that is blocked, defective or short of capacity also keeps its old version.
        let waits = keys.any(|key| {
            lacks_capacity(agent, key) || plan.blocked.contains_key(&key) || defect(agent, key).is_some()
        });
        let waits = waits
            || waits_for_job(agent, name)
            || core.view().is_some_and(|(intent, _)| {
                intent.jobs.get(name).is_some_and(|job| updates_end::waits_for_user(job))
            });
        if !record.stopped
            && record.stopped_indexes.is_empty()
            && !record.is_batch()
            && !waits
            && core.rollout_status(name) != Some(RolloutStatus::Complete)
        {
            return Err(
                format!("{name} has not completed its rollout: {:?}", core.rollout_status(name)).into()
            );
        }
    }
    services_are_known(&world, &ledger)?;
    placer_is_known(&world, placer)?;
    world.checks.acked.all_in(&agent.placer.view.ledger())
}

/// Checks that each node would send its requests to the placer (PROTOCOL newest-placer).
fn placer_is_known(world: &World, placer: NodeId) -> Result<(), Violation> {
    match world.agents.keys().map(|id| (id, world.placer_of(*id))).find(|(_, known)| *known != Some(placer)) {
        Some((id, known)) => {
            Err(format!("n{} takes {known:?} for the placer, which is n{}", id.0, placer.0).into())
        }
        None => Ok(()),
    }
}

/// Checks that the endpoints known to each node are exactly the ready service tasks.
fn services_are_known(world: &World, ledger: &Ledger) -> Result<(), Violation> {
    let mut ready = BTreeSet::new();
    for (id, agent) in &world.agents {
        let own = agent.core.local_services().tasks;
        for (job, tasks) in own.iter().filter(|(job, _)| ledger.jobs.contains_key(*job)) {
            let serving = tasks.iter().filter(|task| task.serves && task.phase == Phase::Ready);
            ready.extend(serving.map(|task| (job.clone(), task.index, *id)));
        }
    }
    for (id, agent) in &world.agents {
        let list = agent.core.local_services().list;
        let known = list.iter().flat_map(|service| {
            service.endpoints.iter().map(|(index, endpoint)| (service.job.clone(), *index, endpoint.node))
        });
        let known: BTreeSet<_> = known.collect();
        if known != ready {
            return Err(format!("n{} knows the endpoints {known:?}, but ready are {ready:?}", id.0).into());
        }
    }
    Ok(())
}
