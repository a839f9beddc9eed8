//! Dask. Each worker listens on a random port, and tells the scheduler the address that it sees as its own.

use serde_json::json;
use test_vms::{
    image::ImageBuilder,
    programs::packages::{base, layer},
};

use super::load;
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
