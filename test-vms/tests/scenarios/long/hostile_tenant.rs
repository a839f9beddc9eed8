//! The tenant eve attacks the placer's host, where ann runs a production service. The jobs and scripts are in
//! `data/hostile`.

use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;
use test_vms::jobs::items;
use test_vms::lab;
use test_vms::programs::controller::busybox_image;
use test_vms::steady_load::Connections;
use test_vms::threads::in_background;

use crate::scenarios::fixture::{Cell, stdout_of};

pub(super) const DATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/data/hostile");
/// The interval in `shop.toml`.
const METRICS_INTERVAL_MS: u64 = 2_000;
const REQUESTS_PER_SECOND: u32 = 20;
const ADMIN_PAUSE: Duration = Duration::from_secs(1);
/// Lower than the defaults, which are fractions of the whole test machine or would take minutes to reach. Disk
/// space and inodes keep their defaults.
const QUOTAS: &str = "node-processes=600 node-connections=500 node-images=24MiB ledger=2MiB";
const LOG_LIMIT_MIB: usize = 8;

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_hostile_tenant_does_not_harm_a_production_service() {
    let cell = Cell::with_namespaces("hostile", 3);
    let target = cell.placer("h1");
    let outside = cell.others(&[&target]).remove(0);
    prepare(&cell, &target);
    let ann = Tenant::log_in(&cell, &target, "ann");
    let eve = Tenant::log_in(&cell, &target, "eve");
    cell.run_script(&target, "covey user quota set ann production cpu=4 memory=512MiB");
    cell.run_script(&target, &format!("covey user quota set eve {QUOTAS} node-logs={LOG_LIMIT_MIB}MiB"));
    ann.run("covey run $DATA/shop.toml --wait --timeout 90s");
    let address = cell.http_address("ann/shop");
    cell.wait("the service responds on another host", || {
        let page = cell.run_script(&outside, &format!("curl -sm 5 --noproxy '*' http://{address}/ || true"));
        if page == "open\n" { Ok(()) } else { Err(page) }
    });
    let first_scrape = scrapes_until_now(&cell)[0];
    let tasks = cell.tasks("h1", "ann/shop").unwrap();
    let elections = events(&cell, &["--kind", "placer"]);
    let earlier_writes = confirmed_writes(&ann);

    let load = cell.clients(&outside, &[address], REQUESTS_PER_SECOND, Connections::New);
    let admin = |host: &String, is_over: &AtomicBool| administer(&cell, host, is_over);
    in_background([&outside], admin, || {
        attack(&eve);
        // Eve still holds her disk space, images, processes and ledger space. An admin can start a job anyway.
        fire_alert(&ann);
        cell.run(&outside, &format!("{DATA}/shop.toml"));
    });
    let load = load.stop();

    assert!(load.requests > 0);
    assert!(load.failed.is_empty(), "{} requests were lost: {}", load.failed.len(), load.first_failure());
    assert!(confirmed_writes(&ann) > earlier_writes);
    assert_eq!(cell.tasks("h1", "ann/shop").unwrap(), tasks, "the service exits if a write fails");
    let scrapes = scrapes_until_now(&cell);
    assert_eq!(scrapes[0], first_scrape);
    assert!(scrapes.windows(2).all(|pair| pair[1] - pair[0] <= 3 * METRICS_INTERVAL_MS), "{scrapes:?}");
    assert_eq!(cell.placer("h1"), target);
    assert_eq!(events(&cell, &["--kind", "placer"]), elections);
    assert_eq!(events(&cell, &["--job", "ann/shop", "--kind", "started"]).len(), 1);
    let limits = reached_limits(&cell);
    assert!(!limits.is_empty() && limits.iter().all(|problem| problem["owner"] == "eve"), "{limits:?}");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn costly_alert_rules_do_not_stop_the_metrics_and_alerts_of_another_owner() {
    let cell = Cell::with_namespaces("costly", 1);
    prepare(&cell, "h1");
    let ann = Tenant::log_in(&cell, "h1", "ann");
    let eve = Tenant::log_in(&cell, "h1", "eve");
    cell.run_script("h1", "covey user quota set ann production cpu=1 memory=512MiB");
    ann.run("covey run $DATA/shop.toml --wait --timeout 90s");
    let first_scrape = scrapes_until_now(&cell)[0];

    eve.run("covey run $DATA/costly.toml --wait --timeout 90s");
    cell.wait("the costly series has been evaluated", || {
        let metrics = cell.json("h1", &["metrics", "eve/costly/0"]).map_err(|why| why.to_string())?;
        if metrics["series"] == 1 { Ok(()) } else { Err(metrics.to_string()) }
    });
    fire_alert(&ann);
    cell.stop("eve/costly");

    let scrapes = scrapes_until_now(&cell);
    assert_eq!(scrapes[0], first_scrape);
    assert!(scrapes.windows(2).all(|pair| pair[1] - pair[0] <= 3 * METRICS_INTERVAL_MS), "{scrapes:?}");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn the_default_limits_keep_a_free_job_from_filling_the_disk_through_a_volume() {
    let cell = Cell::with_lab("default-pool", 1, |config| config.limits.disk_bytes = 1 << 30);
    prepare(&cell, "h1");
    let eve = Tenant::log_in(&cell, "h1", "eve");
    cell.run_script("h1", &format!("covey run {DATA}/shop.toml --wait --timeout 90s"));
    eve.start("base");

    let errors = eve.errors_of("covey exec base/0 -- sh /in-task.sh bytes");
    assert!(errors.contains("No space left") || errors.contains("quota exceeded"), "{errors}");
    cell.run_script(
        "h1",
        "covey exec root/shop/0 -- busybox dd if=/dev/zero of=/data/large bs=1M count=16 conv=fsync",
    );
}

/// Loads the image, and labels the host on which the jobs of both tenants run.
pub(super) fn prepare(cell: &Cell, target: &str) {
    let image = busybox_image().unwrap();
    cell.covey(target, &["image", "load", &image.path().display().to_string(), "--name", &image.name])
        .unwrap();
    cell.covey(target, &["label", target, "target=yes"]).unwrap();
}

/// Runs all attacks, and checks that each has hit its limit. Those that keep the tenant from starting tasks or
/// submitting jobs come last.
fn attack(eve: &Tenant<'_>) {
    let cell = eve.cell;
    for job in ["base", "logs", "connections"] {
        eve.start(job);
    }
    eve.run("echo 0 | covey secret set noise; covey run $DATA/events.toml --wait --timeout 90s");
    let refusal = eve.errors_of("sh $DATA/on-client.sh images");
    cell.wait(&format!("the images are at their limit, after {refusal}"), || eve.has_reached("image space"));
    cell.wait("the connections are at their limit", || eve.has_reached("connections"));
    cell.wait("the events are at their limit", || {
        eve.run("sh $DATA/on-client.sh events");
        eve.has_reached("events")
    });
    cell.stop("eve/events");

    cell.wait("the log has been flooded", || {
        let line = eve.run("covey logs logs/0 --tail 1");
        if line.contains("last line") { Ok(()) } else { Err(line) }
    });
    let log = eve.run("covey logs logs/0");
    assert!(log.len() <= LOG_LIMIT_MIB << 20 && !log.contains("first line"), "{} bytes are kept", log.len());

    eve.start("processes");
    cell.wait("the processes are at their limit", || eve.has_reached("processes"));
    fill_volume(eve, "inodes", "files");
    fill_volume(eve, "bytes", "disk space");

    let refusal = eve.errors_of("sh $DATA/on-client.sh ledger");
    assert!(refusal.contains("of the ledger; the maximum is 2MiB"), "{refusal}");
}

/// Repeats a function of `in-task.sh` until `covey why` names the resource, because the removal of ended tasks
/// can free a little of it.
fn fill_volume(eve: &Tenant<'_>, function: &str, resource: &str) {
    eve.cell.wait(&format!("the limit of {resource} is reached"), || {
        let errors = eve.errors_of(&format!("covey exec base/0 -- sh /in-task.sh {function}"));
        let is_refused = errors.contains("No space left") || errors.contains("quota exceeded");
        if is_refused { eve.has_reached(resource) } else { Err(errors) }
    });
}

/// Changes and reads the cell as an admin. Every command must succeed at its first attempt.
fn administer(cell: &Cell, host: &str, is_over: &AtomicBool) {
    let mut round = 0;
    while !is_over.load(Ordering::Relaxed) {
        round += 1;
        cell.run_script(
            host,
            &format!("covey node label {host} round={round}; covey ps; covey logs ann/shop/0 --tail 1"),
        );
        sleep(ADMIN_PAUSE);
    }
}

fn fire_alert(ann: &Tenant<'_>) {
    ann.run("covey exec shop/0 -- sh -c 'echo queue 99 > /data/next; busybox mv /data/next /data/metrics'");
    ann.cell.wait("the service's alert fires", || {
        let alerts = items(ann.cell.json("h1", &["alert", "ls"]).unwrap());
        let fires = alerts.iter().any(|alert| alert["rule"] == "queue" && alert["status"] == "firing");
        if fires { Ok(()) } else { Err(format!("{alerts:?}")) }
    });
}

/// Checks that the volume has every write that the service has logged, and returns their number.
fn confirmed_writes(ann: &Tenant<'_>) -> usize {
    let log = ann.run("covey logs shop/0");
    let count = log.lines().count();
    let read =
        format!("for number in $(busybox seq {count}); do read line < /data/order-$number; echo $line; done");
    assert_eq!(ann.run(&format!("covey exec shop/0 -- sh -ec '{read}'")), log);
    count
}

/// Waits for the next scrape of the service, and returns the times of all scrapes that have produced a value.
fn scrapes_until_now(cell: &Cell) -> Vec<u64> {
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    cell.wait("the service is scraped", || {
        let metrics = cell.json("h1", &["metrics", "ann/shop/0"]).map_err(|why| why.to_string())?;
        let mut times = Vec::new();
        for (position, time) in metrics["times_ms"].as_array().unwrap().iter().enumerate() {
            if metrics["items"][0]["points"][position].is_number() {
                times.push(time.as_u64().unwrap());
            }
        }
        let is_current = times.last().is_some_and(|last| u128::from(*last) >= now_ms);
        if is_current { Ok(times) } else { Err(metrics.to_string()) }
    })
}

pub(super) fn events(cell: &Cell, filter: &[&str]) -> Vec<Value> {
    let mut args = vec!["events"];
    args.extend_from_slice(filter);
    items(cell.json("h1", &args).unwrap())
}

/// The problems of `covey why` that are about tenants' limits.
fn reached_limits(cell: &Cell) -> Vec<Value> {
    // Whether the cell has problems must not decide whether this succeeds.
    let text = cell.run_script("h1", "covey why --json || true");
    let mut problems = items(serde_json::from_str(&text).unwrap());
    problems.retain(|problem| problem["kind"] == "tenant_limit");
    problems
}

/// A plain user who is logged in on a host.
struct Tenant<'a> {
    cell: &'a Cell,
    host: &'a str,
    name: &'a str,
}

impl<'a> Tenant<'a> {
    fn log_in(cell: &'a Cell, host: &'a str, name: &'a str) -> Self {
        let token = cell.covey(host, &["token", "--role", "user", "--name", name]).unwrap();
        let nodes = cell.nodes(host).unwrap();
        let node = nodes.iter().find(|node| node["name"] == host).unwrap();
        let tenant = Tenant { cell, host, name };
        tenant.run(&format!(
            "covey login --node {} --token {}",
            node["addr"].as_str().unwrap(),
            token.trim()
        ));
        tenant
    }

    fn shell(&self, script: &str) -> Command {
        let home = lab::directory(self.cell.name()).join(self.name);
        fs::create_dir_all(&home).unwrap();
        let script = format!("cd {}; export XDG_CONFIG_HOME=$PWD; DATA={DATA}; {script}", home.display());
        let mut shell = self.cell.exec(self.host, "/bin/sh").unwrap();
        shell.args(["-ec", &script]);
        shell
    }

    /// Runs a script that must succeed, and returns its standard output.
    fn run(&self, script: &str) -> String {
        stdout_of(&mut self.shell(script))
    }

    /// Runs a script that may fail, and returns its standard error.
    fn errors_of(&self, script: &str) -> String {
        String::from_utf8_lossy(&self.shell(script).output().unwrap().stderr).into_owned()
    }

    /// Starts a job that runs the function of `in-task.sh` with the same name.
    fn start(&self, job: &str) {
        self.run(&format!("covey run $DATA/attack.toml --set name={job} --wait --timeout 90s"));
    }

    /// Succeeds if `covey why` names this tenant and the resource.
    fn has_reached(&self, resource: &str) -> Result<(), String> {
        let problems = Value::from(reached_limits(self.cell)).to_string();
        let wanted = format!("{} has reached their limit of {resource} on ", self.name);
        if problems.contains(&wanted) { Ok(()) } else { Err(problems) }
    }
}
