//! Users release a stack again and again, while all kinds of faults occur (PROTOCOL whole-release, no-downgrade, release-order).
//!
//! The stack has a database with a volume, a migration, and a web server that needs both. Some releases also have a worker, which
//! depends on nothing and so changes at the same time as the database.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
};

use ledger::{
    Command, Entry, Expect, Submission, Submissions, UpdateVerb,
    stacks::{NewRelease, StackKey},
};
use serde_json::{Value, json};

use crate::{
    cell::propose,
    runtime::{chance, random_in, run},
    seeds::{Violation, run_seeds, seeds},
    whole::{
        checks::{no_downgrade::DATA_FORMAT, whole_release},
        convergence,
        machine::NEWER,
        planted_seeds::assert_noticed,
        rules::Rule,
        simulation::Simulation,
        statistics::Statistics,
        world::TraceMode,
    },
};

/// A release may pass several deadlines before it fails, and its rollback may wait for each job in turn.
const RELEASE_TIMEOUT_MS: u64 = 180_000;
/// With this many seeds, each way in which a release can end must occur.
const USUAL_SEEDS: u64 = 40;

pub(super) fn shop() -> StackKey {
    StackKey { owner: "me".into(), name: "shop".into() }
}

/// The part of a release that cannot work.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Broken {
    Database,
    Migration,
    Web,
    Worker,
}

/// The stack's files, as the users edit them.
#[derive(Default)]
struct Files {
    /// The tag of the database's image, which only grows.
    database: u64,
    /// The tag of the image that all other jobs run.
    code: u64,
    web_count: u64,
    has_worker: bool,
    broken: Option<Broken>,
}

impl Files {
    fn edit(&mut self) {
        self.database += u64::from(chance(400));
        self.web_count = random_in(1..4);
        self.has_worker ^= chance(300);
        let was_broken = self.broken.is_some();
        let parts = [Broken::Database, Broken::Migration, Broken::Web, Broken::Web, Broken::Worker];
        self.broken = chance(500).then(|| parts[random_in(0..parts.len() as u64) as usize]);
        self.code += u64::from(was_broken || self.broken.is_some() || chance(700));
    }

    fn jobs(&self) -> Vec<Submission> {
        let code = format!("code:{}", self.code);
        let mut database = service("db", &format!("database:{}", self.database));
        database["task"]["volumes"] = json!([{"name": "data", "path": "/data"}]);
        database["task"]["env"][DATA_FORMAT] = json!(self.database.to_string());
        let mut migration = job("migrate", &code);
        migration["kind"] = json!("batch");
        migration["retries"] = json!(2);
        migration["depends_on"] = json!({"db": "ready"});
        let mut web = service("web", &code);
        web["count"] = json!(self.web_count);
        web["after"] = json!(["migrate"]);
        web["depends_on"] = json!({"db": "ready"});
        let mut worker = service("worker", &code);
        match self.broken {
            Some(Broken::Database) => database["task"]["env"]["DEFECT"] = json!("never_ready"),
            Some(Broken::Migration) => migration["task"]["env"]["DEFECT"] = json!("crashes"),
            Some(Broken::Web) => web["task"]["env"]["DEFECT"] = json!("crashes"),
            Some(Broken::Worker) => worker["task"]["env"]["DEFECT"] = json!("never_ready"),
            None => {}
        }
        [database, migration, web]
            .into_iter()
            .chain(self.has_worker.then_some(worker))
            .map(submission)
            .collect()
    }
}

pub(super) fn job(name: &str, image: &str) -> Value {
    json!({
        "name": name, "stack": "shop", "count": 1, "band": "production",
        "task": {"image": image, "cpu": "100m", "memory": "128MiB", "grace": "400ms", "settle": "300ms", "env": {}},
    })
}

pub(super) fn service(name: &str, image: &str) -> Value {
    let mut document = job(name, image);
    document["update"] = json!({"watch": "1s", "deadline": "8s", "retries": 1, "start_first": false});
    document["task"]["ports"] = json!(["http"]);
    document["task"]["ready"] = json!({"tcp": "http", "failures": 1, "start": "0s"});
    document
}

pub(super) fn submission(document: Value) -> Submission {
    let job = shop().sibling(document["name"].as_str().unwrap());
    let image = document["task"]["image"].as_str().unwrap();
    let digest = format!("sha256:{}", model::util::text::hex(image.as_bytes()));
    let images = BTreeMap::from([(image.to_owned(), digest)]);
    Submission { job, document, images, expect: Expect::Any, origin: None }
}

/// Returns the command that `covey up --remove-orphans` would send.
fn up(cell: &Simulation, files: &Files) -> Command {
    let worker = shop().sibling("worker");
    let worker_exists =
        cell.cell.ids().into_iter().any(|id| cell.cell.ledger(id).stack_of(&worker).is_some());
    let removed: BTreeSet<String> =
        (worker_exists && !files.has_worker).then_some(worker.name).into_iter().collect();
    let release = NewRelease { stack: shop().name, removed, ..NewRelease::default() };
    Command::Submit(Submissions {
        jobs: files.jobs(),
        again: chance(500),
        release: Some(Box::new(release)),
        ..Submissions::default()
    })
}

/// Sends a command once. The client does not wait for the release, so the cell is on its own.
pub(super) async fn request(cell: &mut Simulation, command: Command) {
    let Some(leader) = cell.cell.leader() else { return };
    let Some(raft) = cell.cell.raft(leader) else { return };
    let at_ms = cell.world.lock().unwrap().machines[&leader].now().wall_ms;
    cell.world.lock().unwrap().log(|_| format!("request: {command:?}"));
    propose(&raft, &Entry::new(None, at_ms, command)).await;
}

fn has_come_to_rest(cell: &Simulation) -> Result<(), Violation> {
    convergence::has_converged(cell)?;
    let world = cell.world.lock().unwrap();
    let (_, _, ledger) = convergence::active_placer(&world).ok_or("there is no placer")?;
    whole_release::has_ended(ledger.stacks.get(&shop()).ok_or("the stack has no release")?)
}

/// Repairs the cell, waits for the end of the release, and checks its result.
async fn heal(cell: &mut Simulation) -> Result<(), Violation> {
    cell.end_faults().await;
    cell.stop_faults();
    cell.wait_until(RELEASE_TIMEOUT_MS, has_come_to_rest).await?;
    let world = cell.world.lock().unwrap();
    let (_, _, ledger) = convergence::active_placer(&world).ok_or("there is no placer")?;
    whole_release::is_on_one_release(&ledger, &shop(), &world.machines)
        .map_err(|violation| format!("whole_release: {violation}").into())
}

async fn random_action(cell: &mut Simulation, files: &mut Files) {
    let anyone = cell.any_node();
    let placer = cell.cell.leader().unwrap_or(anyone);
    match random_in(0..20) {
        0..7 => {
            files.edit();
            let command = up(cell, files);
            request(cell, command).await;
        }
        7 => {
            let abort = Command::ControlUpdate { job: shop().sibling("web"), verb: UpdateVerb::Abort };
            request(cell, abort).await;
        }
        8..10 => cell.crash(placer, chance(500)),
        10..14 => cell.inject_fault(anyone).await,
        _ => cell.end_faults().await,
    }
    // Some releases have time to end, and others are interrupted.
    let most_ms = if chance(400) { 10_000 } else { 1_500 };
    cell.advance(random_in(1..most_ms)).await;
}

/// Counts how the releases have ended, and what their rollbacks have done.
fn count_releases(cell: &Simulation) {
    let mut world = cell.world.lock().unwrap();
    let (_, _, ledger) = convergence::active_placer(&world).unwrap();
    for release in ledger.stacks[&shop()].releases.iter().filter(|release| release.number > 1) {
        world.count_event(&format!("release_{}", release.state));
        for outcome in release.rollback.iter().flat_map(|rollback| rollback.outcomes.values()) {
            world.count_event(&format!("job_{}", json!(outcome).as_str().unwrap()));
        }
    }
}

async fn scenario(telling: TraceMode, without: Option<Rule>) -> Result<Statistics, Violation> {
    let mut cell = Simulation::begin_at_level(random_in(3..5), 0, telling, without, Some(NEWER)).await;
    let mut files = Files { web_count: 2, has_worker: chance(500), ..Files::default() };
    // The first release has nothing to return to, so it is spared.
    cell.stop_faults();
    let first = up(&cell, &files);
    cell.propose_until_acknowledged(first).await;
    heal(&mut cell).await?;

    cell.world.lock().unwrap().faults_stopped = false;
    for _ in 0..random_in(4..14) {
        random_action(&mut cell, &mut files).await;
        cell.check_result()?;
    }
    heal(&mut cell).await?;
    count_releases(&cell);
    Ok(cell.statistics())
}

#[test]
fn whatever_fails_a_stack_ends_on_one_release() {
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
            "{text}\nreplay it with: SEED={seed} cargo nextest run --workspace --lib --no-capture ends_on_one_release"
        );
    }
    let all = all.into_inner().unwrap();
    println!("releases: {all}");
    if count >= USUAL_SEEDS {
        let releases = ["release_done", "release_rolled_back", "release_superseded"];
        for what in
            releases.into_iter().chain(["job_returned", "job_stopped", "job_kept_image", "job_step_ran"])
        {
            assert!(all.events.contains_key(what), "{what} never occurs: {all}");
        }
    }
}

#[test]
fn without_a_rule_of_releases_its_stored_seed_fails_a_check() {
    for rule in [Rule::WholeRelease, Rule::NoDowngrade] {
        assert_noticed(rule, |seed| run(seed, scenario(TraceMode::Off, Some(rule))).0.err());
    }
}
