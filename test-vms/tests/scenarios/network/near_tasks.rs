//! Connections prefer near tasks (PROTOCOL near-first).

use std::{collections::BTreeSet, io::BufReader, net::SocketAddr};

use serde_json::Value;
use test_vms::https::request;

use super::{names::private_job, probe::connect};
use crate::scenarios::fixture::Cell;

/// Enough connections that none of three tasks is left out by chance.
const CONNECTIONS: usize = 40;

/// Waits until a series of connections from h1 reaches exactly the tasks on `expected`.
fn wait_served_by(cell: &Cell, to: SocketAddr, expected: &[&str]) {
    let from = cell.agent_pid("h1").unwrap().unwrap();
    cell.wait(&format!("{expected:?} serve {to}"), || {
        let mut nodes = BTreeSet::new();
        for _ in 0..CONNECTIONS {
            let mut stream = BufReader::new(connect(from, to).map_err(|why| why.to_string())?);
            let response = request(&mut stream, "GET /env", "web", "").map_err(|why| why.to_string())?;
            let environment: Value = serde_json::from_str(&response.body).map_err(|why| why.to_string())?;
            nodes.insert(environment["COVEY_NODE"].as_str().unwrap().to_owned());
        }
        let nodes = Vec::from_iter(nodes);
        if nodes == expected { Ok(()) } else { Err(format!("{nodes:?}")) }
    });
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn far_tasks_get_connections_only_while_no_near_task_is_ready() {
    let cell = Cell::with_namespaces("near", 3);
    cell.run("h1", &private_job(&cell, "web", 3, r#"publish = ["8080:80"]"#));
    let service = SocketAddr::new(cell.service_address("h1", "web"), 80);
    wait_served_by(&cell, service, &["h1", "h2", "h3"]);

    cell.set_delay("h3", 40).unwrap();
    wait_served_by(&cell, service, &["h1", "h2"]);
    wait_served_by(&cell, SocketAddr::from(([127, 0, 0, 1], 8080)), &["h1", "h2"]);

    for host in ["h1", "h2"] {
        cell.covey("h1", &["drain", host]).unwrap();
    }
    wait_served_by(&cell, service, &["h3"]);
}
