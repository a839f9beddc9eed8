//! Dask. Each worker listens on a random port, and tells the scheduler the address that it sees as its own.

use std::time::Instant;

use serde_json::json;
use test_vms::{
    image::ImageBuilder,
    jobs::items,
    programs::packages::{base, layer},
};

use super::{example, load, load_recipe};
use crate::scenarios::fixture::Cell;

const COMPOSE: &str = r#"
name: dask
services:
  scheduler:
    image: dask:1
    command: python3 -m dask scheduler --no-dashboard
    ports: ["8786:8786"]
  worker:
    image: dask:1
    command: python3 -m dask worker tcp://scheduler:8786 --no-dashboard
    deploy: { replicas: 2 }
"#;

/// Computes one square on each worker. To add them up, the first worker must fetch a value from the second.
const CLIENT: &str = "
from distributed import Client
with Client('scheduler:8786', timeout=90) as client:
    client.wait_for_workers(2, timeout=90)
    first, second = client.nthreads()
    squares = [client.submit(pow, 2, 2, workers=[first]), client.submit(pow, 3, 2, workers=[second])]
    print(client.submit(sum, squares, workers=[first]).result(timeout=90))
";

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn dask_transfers_a_result_between_workers_on_two_nodes() {
    let cell = Cell::new("dask", 2);
    let dask = layer("python3-distributed", |_| {});
    load(&cell, &ImageBuilder::new("dask:1", json!({})).dir(&base()).dir(&dask).finish());
    cell.run("h1", &cell.file("compose.yaml", COMPOSE));
    let workers = cell.wait_running("h1", "dask-worker", 2, &cell.hosts().unwrap());
    assert_ne!(workers[&0].node, workers[&1].node);

    let sum = cell.covey("h1", &["exec", "dask-scheduler/0", "--", "python3", "-c", CLIENT]).unwrap();
    assert_eq!(sum.trim(), "13");
}

/// Shortens the time for which a node observes a new service before it lends out its memory.
const AGENT_CONFIG: &str = "estimate = { preset = 'aggressive', hold = '10s', horizon = '600s' }\n";

/// Runs `examples/dask`. No worker fits beside the request of `shop`, so all workers run in reclaimed memory.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn dask_finishes_its_computation_although_a_service_evicts_its_workers() {
    let agent_config = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&agent_config, AGENT_CONFIG).unwrap();
    let cell = Cell::with_lab("dask-evicted", 2, |config| {
        config.limits.memory_bytes = 1 << 30;
        config.agent_config = Some(agent_config.path().to_owned());
    });
    let hosts = cell.hosts().unwrap();
    load_recipe(&cell, "dask");
    for job in ["shop", "scheduler", "workers"] {
        cell.run("h1", &example(&format!("dask/{job}.toml")));
    }
    let shops = cell.wait_listening("h1", "shop", 2, &hosts);
    let begun = Instant::now();
    cell.submit("h1", &example("dask/primes.toml"));
    cell.wait("the workers hold partial results", || {
        let log = cell.covey("h1", &["logs", "primes/0"])?;
        if log.contains("sieved") { Ok(()) } else { Err(log) }
    });

    let workers = cell.wait_running("h1", "workers", 4, &hosts);
    let workers_on = |node: &str| workers.values().filter(|worker| worker.node == node).count();
    let shop = shops.values().max_by_key(|shop| workers_on(&shop.node)).unwrap();
    let kept = cell.http_get(shop, "/alloc?mib=800");
    assert!(kept.contains("800 MiB kept"), "{kept}");
    let evictions = || items(cell.json("h1", &["events", "--job", "workers", "--kind", "evicted"]).unwrap());
    cell.wait("a worker is evicted", || evictions().pop().ok_or_else(|| "no event".to_owned()));
    let log = cell.covey("h1", &["logs", "primes/0"]).unwrap();
    assert!(!log.contains("primes below"), "the computation ended before the eviction: {log}");

    cell.covey("h1", &["wait", "primes", "--timeout", "10m"]).unwrap();
    println!("finished in {:.1?}, with {} evictions", begun.elapsed(), evictions().len());
    let log = cell.covey("h1", &["logs", "primes/0"]).unwrap();
    assert!(log.contains("there are 189961812 primes below 4000000000"), "{log}");
    assert_eq!(cell.tasks("h1", "primes").unwrap()[0].restarts, 0);
    assert_eq!(cell.wait_running("h1", "shop", 2, &hosts), shops, "the service is not affected");
}
