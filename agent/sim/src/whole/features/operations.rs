//! Users deploy, stop, restart, remove and restore one stack at the same time, and run one-off commands in it, while all kinds
//! of faults occur (PROTOCOL whole-operation, whole-restore, at-most-once).
//!
//! A client sends one command and never looks again, as if it had been killed. A stand-in for the server's driver replaces data.

use std::sync::Mutex;

use ledger::{
    Answer, Command, Entry, Ledger, Submissions,
    operations::{DataStep, Fill, NewOperation, OperationId, OperationStep, Verdict, Work},
    stacks::NewRelease,
};
use model::{error::ErrorCode, ids::JobKey, volume::VolumeKey};
use serde_json::{Value, json};

use super::releases::{job, request, service, shop, submission};
use crate::{
    cell::propose,
    runtime::{chance, random_in, run},
    seeds::{Violation, run_seeds, seeds},
    whole::{
        checks::{operations::ONE_OFF_PREFIX, whole_release},
        convergence,
        machine::NEWER,
        planted_seeds::assert_noticed,
        rules::Rule,
        simulation::Simulation,
        statistics::Statistics,
        world::TraceMode,
    },
};

/// The services that have a volume.
const HOLDERS: [&str; 2] = ["db", "files"];
const DRIVE_INTERVAL_MS: u64 = 300;
const REST_TIMEOUT_MS: u64 = 240_000;
/// With this many seeds, each way in which an operation can end must occur.
const USUAL_SEEDS: u64 = 40;

fn up() -> Command {
    let holder = |name: &str| {
        let mut document = service(name, "database:1");
        document["task"]["volumes"] = json!([{"name": "data", "path": "/data"}]);
        document
    };
    let mut web = service("web", "code:1");
    web["count"] = json!(2);
    web["depends_on"] = json!({"db": "ready", "files": "ready"});
    let jobs = HOLDERS.map(holder).into_iter().chain([web]).map(submission).collect();
    let release = Some(Box::new(NewRelease { stack: shop().name, ..NewRelease::default() }));
    Command::Submit(Submissions { jobs, release, again: true, ..Submissions::default() })
}

fn operate(stack: Option<String>, work: Work) -> Command {
    Command::Operate(NewOperation { owner: shop().owner, stack, jobs: [].into(), work }.into())
}

fn restore(names: &[&str], number: u64) -> Command {
    let fill = |name: &&str| Fill {
        key: VolumeKey { job: shop().sibling(name), index: 0 },
        from: None,
        backup: Some(format!("{number:03}")),
        data_ms: 0,
        on: None,
        is_done: false,
    };
    operate(None, Work::Restore { fills: names.iter().map(fill).collect() })
}

fn one_off(number: u64, without: Option<Rule>) -> Command {
    let mut document: Value = job(&format!("{ONE_OFF_PREFIX}{number}"), "code:1");
    document["kind"] = json!("batch");
    document["retries"] = json!(0);
    document["one_off"] = json!(true);
    if without == Some(Rule::AtMostOnce) {
        document.as_object_mut().unwrap().retain(|key, _| key != "one_off" && key != "stack");
    }
    Command::Submit(Submissions { jobs: vec![submission(document)], ..Submissions::default() })
}

/// Returns whether the step was applied. A placer that has lost its place gets no answer.
async fn step(cell: &Simulation, id: OperationId, after: u32, step: OperationStep) -> bool {
    let Some(leader) = cell.cell.leader() else { return false };
    let Some(raft) = cell.cell.raft(leader) else { return false };
    let at_ms = cell.world.lock().unwrap().machines[&leader].now().wall_ms;
    let entry = Entry::new(None, at_ms, Command::StepOperation { id, after, step });
    matches!(propose(&raft, &entry).await, Some(Answer::Done { changed: true, .. }))
}

/// Whether a node would replace the job's data: it refuses while a task or its container uses the volumes.
fn can_fill(cell: &Simulation, ledger: &Ledger, key: &VolumeKey) -> bool {
    let world = cell.world.lock().unwrap();
    let Some(machine) = ledger.volumes.get(key).map(|record| &world.machines[&record.copy.node]) else {
        return true;
    };
    let mut records = machine.store.records.values();
    machine.power.is_some()
        && machine.runs.values().all(|container| container.job != key.job)
        && records.all(|record| record.spec.job != key.job || record.outcome.is_some())
}

/// Makes one attempt at the next volume of each restore. While faults occur, it may fail or break off at each point.
async fn drive(cell: &mut Simulation) {
    let Some(ledger) = cell.cell.leader().map(|leader| cell.cell.ledger(leader)) else { return };
    let has_faults = !cell.world.lock().unwrap().faults_stopped;
    let fails = |per_mille| has_faults && chance(per_mille);
    let holders: Vec<JobKey> = HOLDERS.map(|name| shop().sibling(name)).into();
    for (id, operation) in ledger.open_operations() {
        let Some(DataStep::Fill(fill)) = operation.next_data_step() else { continue };
        if !step(cell, id, operation.steps, OperationStep::Attempt).await
            || !can_fill(cell, &ledger, &fill.key)
        {
            continue;
        }
        let failed = |code: ErrorCode| OperationStep::Failed {
            why: code.to_string(),
            is_harmless: Verdict::of(&code, operation) == Verdict::Harmless,
        };
        let write =
            |backup| cell.world.lock().unwrap().checks.operations.fills(&fill.key.job, backup, &holders);
        let outcome = if fails(200) {
            failed(ErrorCode::NotFound)
        } else if fails(250) {
            write(None);
            failed(ErrorCode::Internal)
        } else {
            write(fill.backup.as_ref());
            OperationStep::Completed { results: vec![json!({})] }
        };
        if !fails(200) {
            step(cell, id, operation.steps + 1, outcome).await;
        }
    }
}

async fn advance(cell: &mut Simulation, millis: u64) -> Result<(), Violation> {
    for _ in 0..=millis / DRIVE_INTERVAL_MS {
        cell.advance(millis.min(DRIVE_INTERVAL_MS)).await;
        drive(cell).await;
    }
    cell.check_result()
}

async fn random_action(cell: &mut Simulation, number: u64, without: Option<Rule>) -> Result<(), Violation> {
    let anyone = cell.any_node();
    let placer = cell.cell.leader().unwrap_or(anyone);
    let restart = |name: &str| Command::Restart { job: shop().sibling(name), index: None };
    match random_in(0..30) {
        0..5 => request(cell, up()).await,
        5..8 => request(cell, operate(Some(shop().name), Work::Stop)).await,
        8..10 => request(cell, operate(Some(shop().name), Work::Remove)).await,
        10 => request(cell, Command::Together(["db", "files", "web"].map(restart).into())).await,
        11..16 if without == Some(Rule::WholeRestore) => {
            for name in HOLDERS {
                request(cell, restore(&[name], number)).await;
            }
        }
        11..16 => request(cell, restore(&HOLDERS, number)).await,
        16..20 => {
            request(cell, one_off(number, without)).await;
            advance(cell, random_in(1..400)).await?;
            match chance(500) {
                true => request(cell, Command::drain(anyone, true)).await,
                false => cell.crash(anyone, true),
            }
        }
        20..22 => cell.crash(placer, chance(500)),
        22..25 => cell.inject_fault(anyone).await,
        _ => {
            cell.end_faults().await;
            cell.undrain().await;
        }
    }
    let most_ms = if chance(300) { 10_000 } else { 1_000 };
    advance(cell, random_in(1..most_ms)).await
}

/// Checks that nothing is left to do, and that no operation has left a task stopped.
fn has_come_to_rest(cell: &Simulation) -> Result<(), Violation> {
    convergence::has_converged(cell)?;
    let world = cell.world.lock().unwrap();
    let (_, _, ledger) = convergence::active_placer(&world).ok_or("there is no placer")?;
    if let Some((_, operation)) = ledger.open_operations().next() {
        return Err(format!("{operation:?} has not ended").into());
    }
    let stack = shop();
    if let Some((job, _)) =
        ledger.members(&stack).find(|(_, it)| !it.stopped && !it.stopped_indexes.is_empty())
    {
        return Err(format!("a task of {job} is still stopped").into());
    }
    ledger
        .stacks
        .get(&stack)
        .filter(|it| it.latest().is_some())
        .map_or(Ok(()), |it| whole_release::has_ended(it))
}

async fn heal(cell: &mut Simulation) -> Result<(), Violation> {
    cell.end_faults().await;
    cell.stop_faults();
    cell.undrain().await;
    for _ in 0..REST_TIMEOUT_MS / DRIVE_INTERVAL_MS {
        if has_come_to_rest(cell).is_ok() {
            break;
        }
        advance(cell, DRIVE_INTERVAL_MS - 1).await?;
    }
    has_come_to_rest(cell)
}

fn count_operations(cell: &Simulation) {
    let mut world = cell.world.lock().unwrap();
    let (_, _, ledger) = convergence::active_placer(&world).unwrap();
    for operation in ledger.operations.values() {
        let kind = match operation.work {
            Work::Stop => "stop",
            Work::Remove | Work::RemoveWithVolumes { .. } => "removal",
            Work::Restore { .. } => "restore",
        };
        world.count_event(&format!("{kind}_{}", json!(operation.state).as_str().unwrap()));
    }
    for _ in ledger.jobs.values().filter(|record| record.claimed_by.is_some() && record.failure.is_some()) {
        world.count_event("one_off_interrupted");
    }
}

async fn scenario(telling: TraceMode, without: Option<Rule>) -> Result<Statistics, Violation> {
    let mut cell = Simulation::begin_at_level(random_in(3..5), 0, telling, without, Some(NEWER)).await;
    cell.stop_faults();
    cell.propose_until_acknowledged(up()).await;
    heal(&mut cell).await?;

    cell.world.lock().unwrap().faults_stopped = false;
    for number in 1..random_in(8..24) {
        random_action(&mut cell, number, without).await?;
    }
    heal(&mut cell).await?;
    count_operations(&cell);
    Ok(cell.statistics())
}

#[test]
fn whatever_fails_each_operation_ends_as_a_whole() {
    let seeds = seeds(USUAL_SEEDS);
    let count = seeds.end - seeds.start;
    let telling = if count == 1 { TraceMode::Print } else { TraceMode::Off };
    let all = Mutex::new(Statistics::default());
    let failure = run_seeds(seeds, |seed| {
        let statistics = run(seed, scenario(telling, None)).0?;
        all.lock().unwrap().add(statistics);
        Ok(())
    });
    if let Some((seed, text)) = failure {
        panic!(
            "{text}\nreplay it with: SEED={seed} cargo nextest run --workspace --lib --no-capture ends_as_a_whole"
        );
    }
    let all = all.into_inner().unwrap();
    println!("operations: {all}");
    if count >= USUAL_SEEDS {
        for what in ["stop_done", "removal_done", "restore_done", "restore_failed", "one_off_interrupted"] {
            assert!(all.events.contains_key(what), "{what} never occurs: {all}");
        }
    }
}

#[test]
fn without_a_rule_of_operations_its_stored_seed_fails_a_check() {
    for rule in [Rule::AtMostOnce, Rule::WholeRestore] {
        assert_noticed(rule, |seed| run(seed, scenario(TraceMode::Off, Some(rule))).0.err());
    }
}
