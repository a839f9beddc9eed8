//! Recovery from the power loss of one of five hosts. Each time begins just before the host's network is cut.

use std::collections::BTreeSet;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use test_vms::threads::joined;
use test_vms::{Error, Result};

use super::covey::Covey;
use super::observer::Observer;
use crate::cell::HOSTS;
use crate::measure::samples::Samples;
use crate::peers::system::{Job, Kind, System, address};
use crate::peers::{Heartbeat, Nomad, SHORTEST_HEARTBEAT};
use crate::report::{Row, Unit, attempt};

/// covey's own goals, with [`GOAL_TASKS`] tasks.
const MAX_MEDIAN_SECONDS: f64 = 2.0;
const MAX_WORST_SECONDS: f64 = 3.0;
/// How much longer the tasks may take if the lost host was the leader.
const MAX_ELECTION_SECONDS: f64 = 1.0;
const MAX_MEDIAN_ACCEPTED_SECONDS: f64 = 0.7;
const MAX_WORST_ACCEPTED_SECONDS: f64 = 1.5;
const GOAL_TASKS: usize = 50;
/// Few enough that their start does not make Nomad's clients miss the shortest heartbeat.
const COMPARED_TASKS: usize = 20;

/// After this long without a change, covey's nodes probe each other less often, and its leader has a longer lease.
/// A failover is slowest in that state, in which most losses happen.
const CALM_TIME: Duration = Duration::from_secs(11);

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const MAX_ATTEMPTS: usize = 240;

const NODE_MOVED: &str = "from the loss of a node until its tasks run elsewhere";
const LEADER_MOVED: &str = "from the loss of the leader until its tasks run elsewhere";
const ACCEPTED: &str = "from the loss of the leader to the next accepted job";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Node,
    Leader,
}

/// The seconds from a power loss until each step of the recovery.
#[derive(Default)]
struct Times {
    node_moved: Samples,
    leader_moved: Samples,
    accepted: Samples,
}

/// What a system runs when it loses a host.
#[derive(Clone, Copy)]
struct Load {
    tasks: usize,
    running_for: Duration,
}

impl Load {
    const CALM: Load = Load { tasks: COMPARED_TASKS, running_for: CALM_TIME };
    const JUST_STARTED: Load = Load { tasks: GOAL_TASKS, running_for: Duration::ZERO };
    /// Nomad's timers do not depend on recent changes.
    const NOMAD: Load = Load { tasks: COMPARED_TASKS, running_for: Duration::ZERO };
}

/// What a power loss leaves behind.
struct Aftermath {
    lost_host: String,
    jobs: Vec<Job>,
}

/// Compares `count` losses of a node and of the leader with a Nomad that is tuned to notice them quickly.
pub(crate) fn run(count: usize) -> Result<Vec<Row>> {
    let peer = format!("{}, heartbeat {SHORTEST_HEARTBEAT}", Nomad::installed()?);
    let victims = [Victim::Node, Victim::Leader].repeat(count);
    let mut covey = Covey::up(HOSTS)?;
    let mut ours = Times::default();
    lose_in_turn(&mut covey, &victims, Load::CALM, &mut ours)?;
    let mut larger = Times::default();
    lose_in_turn(&mut covey, &victims, Load::JUST_STARTED, &mut larger)?;
    drop(covey);
    let theirs = nomad_times(Heartbeat::Shortest, &victims);

    let worst = ours.node_moved.max().max(larger.node_moved.max());
    Ok(vec![
        compared_row(NODE_MOVED, &ours.node_moved, &peer, &theirs.node_moved)
            .headline("Replace a dead node's tasks"),
        compared_row(LEADER_MOVED, &ours.leader_moved, &peer, &theirs.leader_moved),
        compared_row(ACCEPTED, &ours.accepted, &peer, &theirs.accepted),
        Row::new(
            format!("a dead node's tasks are replaced within {MAX_WORST_SECONDS} s, worst"),
            worst,
            Unit::Seconds,
        )
        .at_most(MAX_WORST_SECONDS)
        .note(format!(
            "The worst of {} losses, with {COMPARED_TASKS} or {GOAL_TASKS} tasks in the cell.",
            2 * count
        )),
        median_row(NODE_MOVED, &larger.node_moved).at_most(MAX_MEDIAN_SECONDS),
        median_row(LEADER_MOVED, &larger.leader_moved).at_most(MAX_MEDIAN_SECONDS + MAX_ELECTION_SECONDS),
        worst_row(LEADER_MOVED, &larger.leader_moved).at_most(MAX_WORST_SECONDS + MAX_ELECTION_SECONDS),
        median_row(ACCEPTED, &larger.accepted).at_most(MAX_MEDIAN_ACCEPTED_SECONDS),
        worst_row(ACCEPTED, &larger.accepted).at_most(MAX_WORST_ACCEPTED_SECONDS),
    ])
}

/// Compares `count` losses of a node with a Nomad that has its default heartbeat.
pub(crate) fn with_default_heartbeat(count: usize) -> Result<Vec<Row>> {
    let peer = Nomad::installed()?;
    let victims = vec![Victim::Node; count];
    let mut ours = Times::default();
    lose_in_turn(&mut Covey::up(HOSTS)?, &victims, Load::CALM, &mut ours)?;
    let theirs = nomad_times(Heartbeat::Default, &victims);
    Ok(vec![compared_row(NODE_MOVED, &ours.node_moved, &peer, &theirs.node_moved)])
}

/// All losses happen in one cluster, because Nomad needs half a minute to form one.
fn nomad_times(heartbeat: Heartbeat, victims: &[Victim]) -> Times {
    let mut times = Times::default();
    attempt("Nomad", || lose_in_turn(&mut Nomad::up(HOSTS, heartbeat)?, victims, Load::NOMAD, &mut times));
    times
}

fn compared_row(what: &str, ours: &Samples, peer: &str, theirs: &Samples) -> Row {
    let spread = |times: &Samples| format!("the worst of {} losses took {:.2} s", times.count(), times.max());
    let note = format!(
        "The cell is idle, and has {COMPARED_TASKS} tasks. With covey's five voters, {}. With Nomad's three servers, {}.",
        spread(ours),
        spread(theirs)
    );
    Row::new(what, ours.median(), Unit::Seconds).against(peer, theirs.median()).ratio_at_most(1.0).note(note)
}

fn median_row(what: &str, times: &Samples) -> Row {
    Row::new(format!("{what}, just after {GOAL_TASKS} tasks have started"), times.median(), Unit::Seconds)
}

fn worst_row(what: &str, times: &Samples) -> Row {
    Row::new(format!("{what}, just after {GOAL_TASKS} tasks have started, worst"), times.max(), Unit::Seconds)
}

/// Powers a host off for each victim, and restores the system after each loss.
fn lose_in_turn(system: &mut dyn System, victims: &[Victim], load: Load, times: &mut Times) -> Result<()> {
    for (round, victim) in victims.iter().enumerate() {
        let aftermath = lose(system, *victim, round, load, times)?;
        system.revive(&aftermath.lost_host)?;
        aftermath.jobs.iter().try_for_each(|job| system.remove(job))?;
    }
    Ok(())
}

/// Starts a service, powers a host off, and adds the times of the recovery to `times`. `round` makes the names
/// of the jobs unique, because Nomad may remember a removed job.
fn lose(
    system: &dyn System,
    victim: Victim,
    round: usize,
    load: Load,
    times: &mut Times,
) -> Result<Aftermath> {
    let lab = system.lab();
    let leader = system.leader()?;
    // The first hosts are Nomad's servers, and the last ones are only clients.
    let bystander = if leader == "h1" { "h2" } else { "h1" };
    let lost_host = match victim {
        Victim::Leader => leader,
        Victim::Node if leader == "h5" => "h4".to_owned(),
        Victim::Node => "h5".to_owned(),
    };
    let service = Observer::new(lab, bystander, &format!("service-{round}"), Kind::Service, load.tasks)?;
    let next = Observer::new(lab, bystander, &format!("next-{round}"), Kind::Service, 1)?;
    let doomed = deploy(system, &service, &lost_host)?;
    let doomed_count = doomed.len();
    thread::sleep(load.running_for);

    let begun = Instant::now();
    lab.crash(&lost_host)?;
    let (accepted, moved) = thread::scope(|scope| {
        let moved = scope.spawn(|| service.wait(doomed).map(|_| begun.elapsed().as_secs_f64()));
        let accepted =
            (victim == Victim::Leader).then(|| submit_until_accepted(system, bystander, &next.job));
        (accepted, joined(moved.join()))
    });
    let moved = moved?;
    println!(
        "  ({}: the {doomed_count} tasks of {lost_host} ran elsewhere after {moved:.2} s)",
        system.name()
    );
    let Some(accepted) = accepted else {
        times.node_moved.push(moved);
        return Ok(Aftermath { lost_host, jobs: vec![service.job] });
    };
    let accepted = accepted?.duration_since(begun).as_secs_f64();
    println!("  ({}: a new leader accepted a job after {accepted:.2} s)", system.name());
    times.leader_moved.push(moved);
    times.accepted.push(accepted);
    Ok(Aftermath { lost_host, jobs: vec![service.job, next.job] })
}

/// Runs a service, and returns the indexes of its tasks on `host`.
fn deploy(system: &dyn System, service: &Observer, host: &str) -> Result<BTreeSet<usize>> {
    system.submit("h1", &service.job)?;
    let mut places = service.wait_all()?;
    system.wait_settled(&service.job)?;
    // The report of a task that has moved already must not pass for a recovery.
    places.extend(service.pending()?);
    let host_address = address(system.lab(), host, 0)?.ip();
    places.retain(|_, place| *place == host_address);
    if places.is_empty() {
        return Err(Error::Missing(format!(
            "{} runs no task on {host}, which may have missed a heartbeat; run the benchmark on an idle machine",
            system.name()
        )));
    }
    Ok(places.into_keys().collect())
}

/// Returns when the job was first accepted. The attempts overlap, because one that was forwarded to the lost leader may hang
/// long after the election.
fn submit_until_accepted(system: &dyn System, through: &str, job: &Job) -> Result<Instant> {
    let (sender, accepted) = mpsc::channel();
    let first = thread::scope(|scope| {
        (0..MAX_ATTEMPTS).find_map(|_| {
            scope.spawn(|| system.submit(through, job).is_ok() && sender.send(Instant::now()).is_ok());
            accepted.recv_timeout(RETRY_INTERVAL).ok()
        })
    });
    first.ok_or_else(|| {
        Error::Missing(format!("{} accepted no job in {MAX_ATTEMPTS} attempts", system.name()))
    })
}
