//! Observes elections, deaths, paths and connections.

use std::{
    collections::BTreeSet,
    io::BufReader,
    net::TcpStream,
    time::{Duration, Instant},
};

use serde_json::Value;
use test_vms::{https::request, jobs::items};

use crate::scenarios::{
    fixture::{Cell, Task},
    network::probe::wait_connected,
};

/// The events of one kind that a cell had recorded at some moment.
pub(super) struct Events {
    kind: &'static str,
    known: BTreeSet<String>,
}

impl Events {
    pub(super) fn deaths(cell: &Cell) -> Self {
        Self::read(cell, "node_gone")
    }

    pub(super) fn placer_changes(cell: &Cell) -> Self {
        Self::read(cell, "placer")
    }

    /// Waits until all hosts that have power have contributed their events.
    fn read(cell: &Cell, kind: &'static str) -> Self {
        let host = cell.host_with_agent().unwrap();
        let off = cell.state().unwrap().hosts.values().filter(|host| !host.power).count();
        let events = cell.wait("all running nodes list their events", || {
            let list = cell.json(&host, &["events", "--kind", kind, "-n", "1000"])?;
            if list["missing"].as_array().map_or(0, Vec::len) > off {
                return Err(format!("missing: {}", list["missing"]));
            }
            Ok(items(list))
        });
        let line = |event: &Value| format!("{} {}: {}", event["time"], event["node"], event["text"]);
        Self { kind, known: events.iter().map(line).collect() }
    }

    /// The events that have been recorded since.
    pub(super) fn added(&self, cell: &Cell) -> Vec<String> {
        Self::read(cell, self.kind).known.difference(&self.known).cloned().collect()
    }

    #[track_caller]
    pub(super) fn assert_none_added(&self, cell: &Cell) {
        let added = self.added(cell);
        assert!(added.is_empty(), "unexpected `{}` events: {added:#?}", self.kind);
    }
}

/// The output of `covey cell doctor --json`, whether or not it finds a problem.
pub(super) fn doctor(cell: &Cell, host: &str) -> test_vms::Result<Value> {
    let output = cell.exec(host, "covey")?.args(["doctor", "--json"]).output().unwrap();
    serde_json::from_slice(&output.stdout)
        .map_err(|why| test_vms::Error::Missing(format!("{why}: {output:?}")))
}

/// One TCP connection between two tasks. It is never reopened.
pub(super) struct Connection {
    from: String,
    to: String,
    stream: BufReader<TcpStream>,
}

impl Connection {
    pub(super) fn open(cell: &Cell, client: &Task, server: &Task) -> Self {
        println!("connecting from {} to {}", client.node, server.node);
        let stream = BufReader::new(wait_connected(cell, client.process(), server.http()));
        Self { from: client.node.clone(), to: server.node.clone(), stream }
    }

    /// Sends a request and returns how long the response took.
    pub(super) fn exchange(&mut self) -> Duration {
        let begun = Instant::now();
        match request(&mut self.stream, "GET /healthz", "task", "") {
            Ok(response) => assert_eq!(response.status, 200),
            Err(why) => panic!("the connection from {} to {} broke: {why}", self.from, self.to),
        }
        begun.elapsed()
    }

    /// Keeps the connection busy until `covey cell doctor` reports its path as `wanted`. Returns the relay, if there is one.
    pub(super) fn wait_path(&mut self, cell: &Cell, wanted: &str) -> Option<String> {
        let begun = Instant::now();
        let what = format!("the path from {} to {} is {wanted}", self.from, self.to);
        let pair = cell.wait(&what, || {
            self.exchange();
            let report = doctor(cell, &self.from)?;
            let mut pairs = report["pairs"].as_array().into_iter().flatten();
            match pairs.find(|pair| pair["from"] == self.from && pair["to"] == self.to) {
                Some(pair) if pair["path"] == wanted => Ok(pair.clone()),
                _ => Err(report["pairs"].to_string()),
            }
        });
        println!("{what} after {:.1?}: {pair}", begun.elapsed());
        pair["relay"].as_str().map(str::to_owned)
    }
}
