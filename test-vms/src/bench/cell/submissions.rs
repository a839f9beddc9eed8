//! Measures submissions per second in a cell with three voters. The clients use all three agents' sockets,
//! with a new connection and a new job for each request, as `covey run` does. The agents and the clients
//! share this machine's CPUs.
//!
//! No containers are started, because a node can start only about a hundred per second. In the first phase
//! the jobs have no tasks. In the second, each has a task that fits on no node, so the placer's queue keeps
//! growing.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use serde_json::{Value, json};
use test_vms::threads::in_parallel;
use test_vms::{Error, Result};

use super::Cell;
use crate::report::{Row, Unit};

const MIN_PER_SECOND: f64 = 2_000.0;
/// Each client waits for its response before it sends the next request. An agent allows one user 128 open requests.
const CLIENTS: usize = 3 * 120;

/// A kind of job that is submitted.
struct Kind {
    owner: &'static str,
    tasks: u32,
    what: &'static str,
}

const KINDS: [Kind; 2] = [
    Kind { owner: "no-tasks", tasks: 0, what: "jobs accepted per second, without tasks" },
    Kind { owner: "pending", tasks: 1, what: "jobs accepted per second, each with a pending task" },
];

pub(crate) fn run(count: usize) -> Result<Vec<Row>> {
    let cell = Cell::up(3)?;
    // A node that has the image resolves its name without asking the others.
    cell.spread_image()?;
    let agents: Vec<i32> = cell.hosts.iter().map(|host| cell.agent(host)).collect::<Result<_>>()?;
    let mut rows = Vec::new();
    for kind in &KINDS {
        cell.covey("h1", &["token", "--role", "user", "--name", kind.owner])?;
        cell.covey("h1", &["quota", "set", kind.owner, &format!("jobs={count}"), "ledger=1GiB"])?;
        let begun = Instant::now();
        submit_all(&agents, kind, count).map_err(Error::context("submit a job"))?;
        let per_second = count as f64 / begun.elapsed().as_secs_f64();
        rows.push(Row::new(kind.what, per_second, Unit::Count).at_least(MIN_PER_SECOND));
    }
    Ok(rows)
}

fn submit_all(agents: &[i32], kind: &Kind, count: usize) -> io::Result<()> {
    let next = AtomicUsize::new(0);
    let client = |agent: i32| {
        let socket = format!("/proc/{agent}/root/run/covey/agent.sock");
        let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let mut numbers = numbers.take_while(|number| *number < count);
        numbers.try_for_each(|number| request(&socket, &submission(kind, number)))
    };
    in_parallel(agents.iter().copied().cycle().take(CLIENTS), client)
}

fn submission(kind: &Kind, number: usize) -> Value {
    let task = json!({"image": "hello:1", "command": ["/hello", "--exit-after", "0"], "cpu": "100m", "memory": "64MiB"});
    let document = json!({
        "name": format!("job{number}"), "kind": "batch", "count": kind.tasks, "require": ["rack = none"], "task": task,
    });
    let run = json!({"jobs": [{"document": document}], "owner": kind.owner, "rerun": true});
    json!({"protocol": "covey/2", "id": format!("{}-{number}", kind.owner), "call": {"jobs": {"run_all": run}}})
}

/// Sends a request as length-prefixed JSON, and checks that it changed something.
fn request(socket: &str, request: &Value) -> io::Result<()> {
    let mut stream = UnixStream::connect(socket)?;
    let text = request.to_string();
    let mut answer = Vec::new();
    stream.write_all(&[&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat())?;
    stream.read_to_end(&mut answer)?;
    let answer = String::from_utf8_lossy(&answer);
    if answer.contains(r#""changed":true"#) { Ok(()) } else { Err(io::Error::other(answer)) }
}
