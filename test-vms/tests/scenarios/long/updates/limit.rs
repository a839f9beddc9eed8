//! Updates, restarts, drains and crashed hosts at the same time. Each order that ends a ready task is compared with the limit for
//! disruptions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use serde_json::Value;
use test_vms::Result;
use test_vms::jobs::items;

use super::{TASKS, Version, file, rounds};
use crate::scenarios::fixture::Cell;

/// Ten percent of ten tasks.
const LIMIT: usize = 1;
/// A stop order may race with the report that another task has ended.
const GRACE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const UPDATE_INTERVAL: Duration = Duration::from_secs(25);
const RESTART_INTERVAL: Duration = Duration::from_secs(7);
const DRAIN_TIME: Duration = Duration::from_secs(15);
const CRASH_INTERVAL: Duration = Duration::from_secs(40);
/// How long a crashed host stays off.
const OFF_TIME: Duration = Duration::from_secs(15);

/// A round is one minute.
#[test]
#[ignore = "slow: run by make long"]
fn updates_restarts_and_drains_keep_the_limit_for_disruptions_while_hosts_crash() {
    let minutes = rounds(3);
    let cell = &Cell::new("long-disruptions", 5);
    let update = "[update]\nwatch = \"1s\"\n";
    cell.run("h1", &file(cell, "web", 0, Version::Good, update));
    let end = AtomicBool::new(false);
    let crashed = Mutex::new(BTreeSet::new());
    let seen = scope(|scope| {
        scope.spawn(|| {
            repeat(&end, UPDATE_INTERVAL, |number| {
                let _ = cell.covey("h1", &["run", &file(cell, "web", number, Version::Good, update)]);
            });
        });
        scope.spawn(|| {
            repeat(&end, RESTART_INTERVAL, |number| {
                let _ = cell.covey("h1", &["restart", &format!("web/{}", number * 3 % TASKS)]);
            });
        });
        scope.spawn(|| {
            repeat(&end, DRAIN_TIME, |number| {
                let host = |number: usize| format!("h{}", number % 5 + 1);
                let _ = cell.covey("h1", &["undrain", &host(number - 1)]);
                let _ = cell.covey("h1", &["drain", &host(number)]);
            });
        });
        let crashes = scope.spawn(|| crash_hosts(cell, &crashed, &end));
        let seen = watch(cell, Duration::from_secs(60) * minutes as u32, &crashed);
        end.store(true, Ordering::Relaxed);
        println!("{} hosts have crashed", crashes.join().unwrap().unwrap());
        seen
    });
    assert!(seen.orders >= minutes, "too few tasks were ended to prove anything: {seen:?}");
    assert!(seen.beyond.is_empty(), "{seen:#?}");
}

type Crashed = Mutex<BTreeSet<String>>;

/// Repeats an action until the end. Its errors are expected: a command may find no placer, or a host that is off.
fn repeat(end: &AtomicBool, interval: Duration, mut action: impl FnMut(usize)) {
    let mut due = Instant::now();
    for number in 1.. {
        due += interval;
        while Instant::now() < due && !end.load(Ordering::Relaxed) {
            sleep(POLL_INTERVAL);
        }
        if end.load(Ordering::Relaxed) {
            return;
        }
        action(number);
    }
}

/// Powers off one host after the other, but never the one that is observed. Returns how many.
fn crash_hosts(cell: &Cell, crashed: &Crashed, end: &AtomicBool) -> Result<usize> {
    let mut result = Ok(0);
    repeat(end, CRASH_INTERVAL, |number| {
        let host = format!("h{}", number % 4 + 2);
        let crash = || {
            crashed.lock().unwrap_or_else(PoisonError::into_inner).insert(host.clone());
            cell.crash(&host)?;
            sleep(OFF_TIME);
            cell.boot(&host, None)?;
            cell.wait_whole();
            crashed.lock().unwrap_or_else(PoisonError::into_inner).remove(&host);
            Ok(())
        };
        if let Ok(crashes) = result {
            result = crash().map(|()| crashes + 1);
        }
    });
    result
}

#[derive(Debug, Default)]
struct Seen {
    observations: usize,
    /// How many ready tasks were ended by an order.
    orders: usize,
    /// Tasks that were stopped although others had already been down for a long time.
    beyond: Vec<String>,
}

/// What was last seen of a task.
#[derive(Clone, Debug)]
struct Task {
    ready: bool,
    running: bool,
    node: String,
    pid: u64,
    /// When the task stopped being ready.
    down_since: Option<Instant>,
}

fn watch(cell: &Cell, time: Duration, crashed: &Crashed) -> Seen {
    let begun = Instant::now();
    let mut seen = Seen::default();
    let mut last = BTreeMap::<u64, Task>::new();
    while begun.elapsed() < time {
        let list = cell.json("h1", &["tasks", "web"]);
        let Some(list) = list.ok().filter(|list| list["stale"] == false) else {
            // Reports from some nodes are missing while the placer changes, so later samples are not compared
            // with earlier ones.
            last.values_mut().for_each(|task| task.ready = false);
            continue;
        };
        seen.observations += 1;
        let now = Instant::now();
        let off = crashed.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let tasks: BTreeMap<u64, Task> = items(list)
            .iter()
            .filter_map(|row| {
                let index = row["index"].as_u64()?;
                let down_since = last.get(&index).and_then(|task| task.down_since).unwrap_or(now);
                Some((index, Task::read(row, down_since)))
            })
            .collect();
        for (index, task) in &tasks {
            let Some(before) = last.get(index).filter(|before| before.ready && !off.contains(&before.node))
            else {
                continue;
            };
            // A task that only fails its check was not ended, and a successor that is ready took over.
            if task.ready || task.running && task.pid == before.pid {
                continue;
            }
            seen.orders += 1;
            let long =
                |task: &&Task| task.down_since.is_some_and(|since| now - since > GRACE + POLL_INTERVAL);
            // A task that is ready now may have become ready before this task was stopped.
            let is_down = |other: &u64| tasks.get(other).is_some_and(|task| !task.ready);
            let others = last.iter().filter(|(other, _)| *other != index && is_down(other));
            let down: Vec<_> = others.filter(|(_, task)| long(task)).map(|(other, _)| other).collect();
            if down.len() >= LIMIT {
                let at = begun.elapsed().as_secs_f64();
                seen.beyond
                    .push(format!("{at:.1} s: web/{index} on {} while {down:?} were down", before.node));
            }
        }
        last = tasks;
        sleep(POLL_INTERVAL);
    }
    seen
}

impl Task {
    fn read(row: &Value, down_since: Instant) -> Self {
        let ready = row["ready"] == true;
        Self {
            ready,
            running: row["state"] == "running",
            node: row["node"].as_str().unwrap_or_default().to_owned(),
            pid: row["pid"].as_u64().unwrap_or_default(),
            down_since: (!ready).then_some(down_since),
        }
    }
}
