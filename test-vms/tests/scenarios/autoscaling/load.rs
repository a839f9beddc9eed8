//! The load of three services quadruples, and falls again. Each service scales by a different kind of target.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use test_vms::programs::domains::address;
use test_vms::threads::in_background;
use test_vms::wait::within;

use super::{NGINX, cell_with_short_window, domain_key, get, with_proxy};
use crate::scenarios::fixture::Cell;

/// One client sends 20 requests per second, which is about 85 % of the target of one task.
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);
/// The number of clients at the peak, and also the number of tasks that they need.
const PEAK: usize = 4;
const MAX_COUNT: u32 = 8;
/// Much longer than the shortened window, which stands still while measurements are missing.
const SCALE_DOWN_TIMEOUT: Duration = Duration::from_secs(5 * 60);
const HELLO: &str = "[task]\nimage = 'hello:1'\nports = ['http']\nready = { http = '/healthz' }\n\
                     metrics = { http = '/metrics', port = 'http' }\n";

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn services_grow_with_their_load_and_lose_no_request_when_their_maximum_is_lowered() {
    let cell = Cell::with_namespaces("scale-up", 3);
    quadruple_the_load(cell, |cell, service| cell.submit("h1", &service.job_file(cell, 1)));
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn services_shrink_by_themselves_after_a_peak() {
    quadruple_the_load(cell_with_short_window("scale-down", 3), |cell, service| {
        let has_shrunk = || service.ready_tasks(cell) < PEAK;
        assert!(within(SCALE_DOWN_TIMEOUT, Duration::from_secs(2), has_shrunk), "{}", service.name);
    });
}

/// Gives each service a peak in turn, and then calls `shrink` for each. One client of each service runs throughout.
fn quadruple_the_load(cell: Cell, shrink: impl Fn(&Cell, &Service)) {
    let cell = with_proxy(cell);
    let services = services(&cell);
    for service in &services {
        cell.run("h1", &service.job_file(&cell, MAX_COUNT));
        cell.wait(&format!("{} responds", service.name), || Ok(service.request()?));
    }
    in_background(&services, Service::send_requests, || {
        for service in &services {
            service.measure_peak(&cell);
        }
        let peaks_ended = Instant::now();
        for service in &services {
            shrink(&cell, service);
            let left = cell.wait_tasks("h1", service.name, "the surplus has stopped", |tasks| {
                tasks.len() < PEAK && tasks.iter().all(|task| task.state == "running")
            });
            println!("{}: down to {} after {:.1?}", service.name, left.len(), peaks_ended.elapsed());
        }
    });
}

fn services(cell: &Cell) -> [Service; 3] {
    let port = |number: u16| address(cell, "h1", number).unwrap();
    [
        Service {
            name: "by-cpu",
            target: "cpu = 0.12",
            keys: format!("publish = ['8081:80']\n{HELLO}"),
            server: port(8081),
            path: "/work?us=5000",
        },
        Service {
            name: "by-metric",
            target: "metric = 'http_requests_total', per_task = 24",
            keys: format!("publish = ['8082:80']\n{HELLO}"),
            server: port(8082),
            path: "/",
        },
        Service {
            name: "by-requests",
            target: "requests = 24",
            keys: format!("{}\n{NGINX}", domain_key("by-requests")),
            server: port(80),
            path: "/",
        },
    ]
}

struct Service {
    name: &'static str,
    /// The keys of `count` beside `min` and `max`.
    target: &'static str,
    /// The rest of the job file.
    keys: String,
    server: SocketAddr,
    path: &'static str,
}

impl Service {
    fn job_file(&self, cell: &Cell, max: u32) -> String {
        let Self { name, target, keys, .. } = self;
        let text = format!("name = '{name}'\ncount = {{ min = 1, max = {max}, {target} }}\n{keys}");
        cell.file(&format!("{name}.toml"), &text)
    }

    fn request(&self) -> test_vms::Result<()> {
        get(self.server, self.name, self.path)
            .map_err(test_vms::Error::context(format!("reach {}", self.name)))
    }

    /// Acts as one client, and panics if it loses a request.
    fn send_requests(&self, is_over: &AtomicBool) {
        let mut due = Instant::now();
        while !is_over.load(Ordering::Relaxed) {
            self.request().unwrap();
            due += REQUEST_INTERVAL;
            sleep(due.saturating_duration_since(Instant::now()));
        }
    }

    fn ready_tasks(&self, cell: &Cell) -> usize {
        let jobs = test_vms::jobs::items(cell.json("h1", &["jobs"]).unwrap());
        let job = jobs.iter().find(|job| job["name"] == self.name).unwrap();
        usize::try_from(job["ready"].as_u64().unwrap()).unwrap()
    }

    /// Adds clients until the service has enough tasks for them.
    fn measure_peak(&self, cell: &Cell) {
        let name = self.name;
        let before = self.ready_tasks(cell);
        assert!(before < PEAK, "{name} has {before} tasks before its peak");
        let begun = Instant::now();
        let time_until = |count: usize| {
            cell.wait(&format!("{name} has {count} ready tasks"), || {
                let ready = self.ready_tasks(cell);
                if ready >= count { Ok(begun.elapsed()) } else { Err(format!("{ready} ready")) }
            })
        };
        in_background([self; PEAK - 1], Self::send_requests, || {
            println!("{name}: more than {before} ready after {:.1?} (goal: 5 s)", time_until(before + 1));
            println!("{name}: {PEAK} ready after {:.1?} (goal: 15 s)", time_until(PEAK));
        });
    }
}
