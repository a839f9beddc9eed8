//! A client is killed while it stops, starts, restarts, removes or restores a stack with PostgreSQL. The stack must reach the
//! state that was asked for, or stay untouched.

use std::{collections::BTreeSet, thread::sleep, time::Duration};

use test_vms::{jobs::items, lab, programs::servers::postgres_image};

use super::load;
use crate::scenarios::{fixture::Cell, long::rounds};

const COMPOSE: &str = r#"
name: shop
services:
  db:
    image: postgres:17
    environment: { POSTGRES_PASSWORD: pw }
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: { test: pg_isready -h 127.0.0.1 -U postgres, interval: 1s }
  files: &idle
    image: postgres:17
    entrypoint: [sleep, 1d]
    init: true
    restart: always
    volumes: ["files:/var/lib/postgresql/data"]
  web:
    <<: *idle
    volumes: []
    tmpfs: [/var/lib/postgresql/data]
    depends_on: { db: { condition: service_healthy }, files: { condition: service_started } }
volumes:
  data:
  files:
"#;
const MARK: &str = "/var/lib/postgresql/data/mark";
/// A request that was on its way when its client died has arrived after this time.
const ARRIVAL_TIME: Duration = Duration::from_secs(1);

struct Shop {
    cell: Cell,
    file: String,
}

impl Shop {
    fn covey(&self, command: &str) -> String {
        self.cell.run_script("h1", &format!("covey {command}"))
    }

    /// Runs a command, and kills it after a time up to `most_seconds`. Short times are the most frequent.
    fn kill_during(&self, command: &str, most_seconds: f64, round: usize) {
        let seconds =
            most_seconds / 200_f64.powf((round as f64 * 0.618 + f64::from(std::process::id()) * 0.1).fract());
        println!("{command}, killed after {seconds:.3} s");
        self.cell.run_script("h2", &format!("timeout -s KILL {seconds:.3} covey {command} || true"));
        sleep(ARRIVAL_TIME);
    }

    /// Waits until no operation is open and all services have one of these states. Returns it, or `None` if they are gone.
    fn at_rest(&self, allowed: &[Option<&str>]) -> Option<String> {
        self.cell.wait("all services have the same state", || {
            let list = |args: &[&str]| self.cell.json("h1", args).map(items).map_err(|why| why.to_string());
            let jobs = list(&["ps", "--all"])?;
            let states: BTreeSet<&str> = jobs.iter().map(|job| job["state"].as_str().unwrap()).collect();
            let is_whole = jobs.is_empty() || jobs.len() == 3 && states.len() == 1;
            let is_ready = jobs.iter().all(|job| job["state"] != "running" || job["ready"] == 1);
            let is_busy = list(&["why"])?.iter().any(|problem| problem["kind"] == "operation");
            let state = states.first().copied();
            match is_whole && is_ready && !is_busy && allowed.contains(&state) {
                true => Ok(state.map(String::from)),
                false => Err(format!("{states:?}, busy: {is_busy}")),
            }
        })
    }

    fn up(&self) {
        self.cell.run("h1", &self.file);
        self.at_rest(&[Some("running")]);
    }

    fn pids(&self) -> BTreeSet<i64> {
        let tasks = items(self.cell.json("h1", &["task", "ls", "shop"]).unwrap());
        tasks.iter().filter_map(|task| task["pid"].as_i64()).collect()
    }

    fn mark(&self, text: &str) {
        self.covey(&format!(
            "exec shop-db -- psql -U postgres -c \"comment on database postgres is '{text}'\""
        ));
        self.covey(&format!("exec shop-files -- sh -c 'echo {text} > {MARK}'"));
    }

    fn marks(&self) -> [String; 2] {
        let query =
            "select shobj_description(oid, 'pg_database') from pg_database where datname = 'postgres'";
        [
            format!("exec shop-db -- psql -U postgres -tAc \"{query}\""),
            format!("exec shop-files -- cat {MARK}"),
        ]
        .map(|command| self.covey(&command).trim().to_owned())
    }
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_stack_reaches_the_wanted_state_or_is_untouched_when_its_client_is_killed() {
    let cell = Cell::new("killed-clients", 3);
    load(&cell, &postgres_image());
    let shop = Shop { file: cell.file("compose.yaml", COMPOSE), cell };
    let store = lab::directory(shop.cell.name()).join("store");
    std::fs::create_dir(&store).unwrap();
    shop.covey(&format!(
        "volume store {} --password-file {}",
        store.display(),
        shop.cell.file("password", "correct horse")
    ));
    shop.up();
    shop.mark("old");
    shop.covey("volume backup shop");
    let mut outcomes = BTreeSet::new();
    for round in 0..rounds(20) {
        shop.kill_during("stop shop --wait", 1.0, round);
        outcomes.insert(format!("stop: {:?}", shop.at_rest(&[Some("running"), Some("stopped")])));
        shop.covey("stop shop --wait");

        shop.kill_during("start shop --wait", 1.0, round);
        outcomes.insert(format!("start: {:?}", shop.at_rest(&[Some("running"), Some("stopped")])));
        shop.up();

        let before = shop.pids();
        shop.kill_during("restart shop --wait", 1.0, round);
        let kept = shop.cell.wait("all services have restarted, or none", || {
            let now = shop.pids();
            let kept = now.intersection(&before).count();
            (now.len() == 3 && kept.is_multiple_of(3))
                .then_some(kept)
                .ok_or(format!("{before:?} and now {now:?}"))
        });
        outcomes.insert(format!("restart: {kept} kept"));
        shop.at_rest(&[Some("running")]);

        shop.mark("new");
        shop.kill_during("volume restore shop --replace", 30.0, round);
        shop.at_rest(&[Some("running")]);
        let [database, files] = shop.marks();
        assert_eq!(database, files);
        outcomes.insert(format!("restore: {database}"));

        shop.kill_during("down shop", 1.0, round);
        outcomes.insert(format!("down: {:?}", shop.at_rest(&[Some("running"), None])));
        shop.up();
        assert_eq!(shop.marks(), [database, files]);
    }
    println!("{outcomes:#?}");
    assert!(
        outcomes.contains("restore: old") && outcomes.contains("down: None"),
        "every client died too early"
    );
}
