//! What users do during the soak test: updates, drains and batch jobs, each through a random host. A command may fail, because its
//! host or the placer has a fault; what it acknowledges is a [`Promise`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{Scope, sleep};
use std::time::{Duration, Instant};

use serde_json::Value;
use test_vms::Result;
use test_vms::jobs::items;
use test_vms::random::Random;

use super::SURVIVOR;
use super::promises::{Promise, Verdict};
use crate::scenarios::fixture::Cell;

/// A job of web servers.
pub(super) struct Service {
    pub(super) name: &'static str,
    network: &'static str,
    /// If false, the old task stops before the new one starts.
    start_first: bool,
}

pub(super) const SERVICES: [Service; 2] = [
    Service { name: "web", network: "host", start_first: true },
    Service { name: "api", network: "private", start_first: false },
];
const TASKS: usize = 5;
/// Services without clients and updates, which only drains and faults move. With them there are 200 tasks.
const IDLE_SERVICES: usize = 200 / TASKS - SERVICES.len();
/// The pause between two actions of a user.
const PAUSE: Duration = Duration::from_secs(5);
/// An update or a drain must have ended after this time, which includes several faults.
const DEADLINE: Duration = Duration::from_secs(300);

pub(super) struct Work<'a> {
    cell: &'a Cell,
    hosts: Vec<String>,
    end: AtomicBool,
    record: Mutex<Record>,
}

#[derive(Default)]
struct Record {
    open: Vec<Promise>,
    /// How often each thing has happened.
    done: BTreeMap<&'static str, usize>,
    broken: usize,
}

impl<'a> Work<'a> {
    /// Starts the services.
    pub(super) fn prepare(cell: &'a Cell) -> Self {
        let work =
            Work { cell, hosts: cell.others(&[]), end: AtomicBool::new(false), record: Mutex::default() };
        for service in &SERVICES {
            cell.run(SURVIVOR, &work.service_file(service, 0, ""));
        }
        for number in 1..=IDLE_SERVICES {
            let text = format!(
                "name = 'idle-{number}'\nband = 'production'\ncount = {TASKS}\n\
                 task = {{ image = 'hello:1', cpu = '20m', memory = '16MiB', ports = ['http'] }}\n"
            );
            cell.run(SURVIVOR, &cell.file("idle.toml", &text));
        }
        work
    }

    /// Starts the users, who go on until [`Work::stop`].
    pub(super) fn start<'scope>(&'scope self, threads: &'scope Scope<'scope, '_>, seed: u64) {
        for (number, service) in (1..).zip(&SERVICES) {
            let mut newest = 0;
            threads.spawn(move || {
                self.repeat(seed + number, |round, host| self.update(service, round, host, &mut newest));
            });
        }
        threads.spawn(move || self.repeat(seed + 10, |round, host| self.batch(round, host)));
        threads.spawn(move || self.repeat(seed + 11, |_, host| self.drain(host)));
    }

    pub(super) fn stop(&self) {
        self.end.store(true, Ordering::Relaxed);
    }

    fn repeat(&self, seed: u64, mut action: impl FnMut(usize, &str) -> Result<()>) {
        let mut random = Random(seed);
        for round in (1..).take_while(|_| !self.end.load(Ordering::Relaxed)) {
            sleep(PAUSE);
            if action(round, random.pick::<String>(&self.hosts)).is_err() {
                self.count("commands that failed");
            }
        }
    }

    fn service_file(&self, service: &Service, release: usize, arguments: &str) -> String {
        let Service { name, network, start_first } = service;
        let text = format!(
            "name = '{name}'\nband = 'production'\ncount = {TASKS}\nupdate = {{ watch = '2s', start_first = {start_first} }}\n\
             [task]\nimage = 'hello:1'\ncpu = '250m'\nmemory = '32MiB'\nnetwork = '{network}'\nports = ['http']\n\
             command = ['/hello', '--listen', ':${{PORT_http}}', {arguments}]\nenv = {{ RELEASE = '{release}' }}\n\
             health = {{ http = '/healthz', port = 'http', interval = '1s', start = '3s' }}\n"
        );
        self.cell.file(&format!("{name}.toml"), &text)
    }

    /// Updates a service. Every fourth version exits on startup. `newest` is the highest acknowledged version
    /// number.
    fn update(&self, service: &Service, round: usize, host: &str, newest: &mut u64) -> Result<()> {
        let job = service.name;
        let is_broken = round.is_multiple_of(4);
        let file = self.service_file(service, round, if is_broken { "'--broken', 'exit'" } else { "" });
        let number = self.cell.json(host, &["run", &file])?["version"].as_u64().unwrap_or_default();
        if number <= std::mem::replace(newest, number) {
            self.broken(&format!("version {number} of {job} was acknowledged before"));
        }
        self.record().open.push(Promise::Version { job, number });
        let ended = self.until(&format!("the update of {job} ends"), || {
            let row = self.list(&["jobs"])?.into_iter().find(|row| row["name"] == job)?;
            (row["state"] == "running").then(|| row["version"] == number)
        });
        match (ended, is_broken) {
            (Some(true), false) => self.count("updates"),
            (Some(false), true) => self.count("broken versions rolled back"),
            (Some(true), true) => self.broken(&format!("the broken version {number} of {job} has stayed")),
            (Some(false), false) => {
                println!("       the good version {number} of {job} was rolled back");
                self.count("good versions rolled back");
            }
            (None, _) => {}
        }
        Ok(())
    }

    fn batch(&self, round: usize, host: &str) -> Result<()> {
        let job = format!("batch-{round}");
        let text = format!(
            "name = '{job}'\nkind = 'batch'\ncount = 3\n[task]\nimage = 'hello:1'\nmemory = '16MiB'\n\
             command = ['/hello', '--tick', '500', '--exit-after', '6000']\n"
        );
        self.cell.covey(host, &["run", &self.cell.file("batch.toml", &text)])?;
        self.record().open.push(Promise::Batch { job, since: Instant::now() });
        Ok(())
    }

    fn drain(&self, host: &str) -> Result<()> {
        let asked = self.cell.covey(host, &["drain", host]);
        if asked.is_ok() {
            let ended = self.until(&format!("the drain of {host} ends"), || {
                let node = self.list(&["nodes"])?.into_iter().find(|node| node["name"] == host)?;
                (node["admin"] != "draining").then(|| node["admin"] == "drained")
            });
            match ended {
                Some(true) => self.count("drains"),
                Some(false) => self.broken(&format!("the drain of {host} is forgotten")),
                None => {}
            }
        }
        // A drain may have begun although the command failed.
        self.until(&format!("{host} is undrained"), || self.cell.covey(SURVIVOR, &["undrain", host]).ok());
        asked.map(drop)
    }

    /// Judges the open promises, and removes the batch jobs that have succeeded.
    pub(super) fn check(&self) {
        let promises = std::mem::take(&mut self.record().open);
        let list =
            |args: &[&str]| self.cell.wait("the placer answers", || self.list(args).ok_or(args.join(" ")));
        let jobs = list(&["jobs", "--all"]);
        let mut versions = Vec::new();
        for Service { name, .. } in SERVICES {
            let history = list(&["history", name]);
            versions.extend(history.iter().filter_map(|row| Some((name, row["version"].as_u64()?))));
        }
        for promise in promises {
            match (promise.judge(&jobs, &versions), promise) {
                (Verdict::Open, promise) => self.record().open.push(promise),
                (Verdict::Broken, promise) => self.broken(&format!("{promise:?}")),
                (Verdict::Kept, Promise::Batch { job, .. }) => {
                    self.count("batch jobs");
                    if self.cell.covey(SURVIVOR, &["rm", &job]).is_ok() {
                        self.record().open.push(Promise::Removed { job });
                    }
                }
                (Verdict::Kept, _) => {}
            }
        }
    }

    /// Waits for the last promises, and asserts that all were kept.
    pub(super) fn finish(&self) {
        while !self.record().open.is_empty() {
            sleep(PAUSE);
            self.check();
        }
        self.cell.wait("the services have their containers, and nothing else runs", || {
            let running = self.cell.running_containers();
            let exact = running.len() == SERVICES.len() + IDLE_SERVICES
                && running.values().all(|hosts| hosts.len() == TASKS);
            if exact { Ok(()) } else { Err(format!("{running:?}")) }
        });
        let record = self.record();
        record.done.iter().for_each(|(what, times)| println!("  {times:6} {what}"));
        assert_eq!(record.broken, 0, "acknowledged changes were lost or stuck");
    }

    /// The items of a list, if the placer has answered.
    fn list(&self, args: &[&str]) -> Option<Vec<Value>> {
        self.cell.json(SURVIVOR, args).ok().filter(|list| list["stale"] == false).map(items)
    }

    /// Polls until `look` has a value. Reaching the [`DEADLINE`] breaks a promise.
    fn until<T>(&self, what: &str, look: impl Fn() -> Option<T>) -> Option<T> {
        let begun = Instant::now();
        while begun.elapsed() < DEADLINE {
            sleep(Duration::from_secs(2));
            if let Some(seen) = look() {
                return Some(seen);
            }
        }
        self.broken(&format!("not within {DEADLINE:?}: {what}"));
        None
    }

    fn count(&self, what: &'static str) {
        *self.record().done.entry(what).or_default() += 1;
    }

    fn broken(&self, what: &str) {
        println!("       BROKEN: {what}");
        self.record().broken += 1;
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
