//! Submits jobs through the agents' sockets, with a new connection for each job, as `covey run` does.

use std::{
    io::{Read, Write},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    thread,
};

use serde_json::{Value, json};

use super::member::LABEL;

const JOB_TASKS: usize = 100;
/// Each client waits for a response before it submits its next job.
const CLIENTS: usize = 6;

/// Submits jobs that have `tasks` tasks in total, and waits until the cell has accepted them.
pub(super) fn submit(sockets: &[PathBuf], tasks: usize) {
    thread::scope(|scope| {
        for (client, socket) in sockets.iter().cycle().take(CLIENTS).enumerate() {
            scope.spawn(move || {
                for number in (client..tasks.div_ceil(JOB_TASKS)).step_by(CLIENTS) {
                    send(socket, &submission(number, JOB_TASKS.min(tasks - number * JOB_TASKS)));
                }
            });
        }
    });
}

fn submission(number: usize, count: usize) -> Value {
    let name = format!("job{number}");
    let task = json!({"image": "hello:1", "cpu": "1", "memory": "1GiB"});
    let document = json!({
        "name": name, "band": "production", "count": count, "require": [format!("{LABEL} = yes")], "task": task,
    });
    json!({"protocol": api::PROTOCOL, "id": name, "call": {"jobs": {"run_all": {"jobs": [{"document": document}]}}}})
}

fn send(socket: &Path, request: &Value) {
    let mut stream = UnixStream::connect(socket).unwrap();
    let text = request.to_string();
    stream.write_all(&[&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat()).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    let response = String::from_utf8_lossy(&response);
    assert!(response.contains(r#""changed":true"#), "the job was not accepted: {response}");
}
