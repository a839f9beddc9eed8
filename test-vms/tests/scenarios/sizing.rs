//! Automatic resources: jobs without written limits, whose requests follow their measured use.

mod leaks;
mod placement;
mod real_programs;
mod requests;

use serde_json::Value;
use test_vms::jobs::items;

use crate::scenarios::fixture::{Cell, Task, names};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// The memory request of a job that has never been measured.
const INITIAL_REQUEST: u64 = 128 * MIB;

/// The keys of a job that is not retried after a failure.
const RUN_ONCE: &str = "kind = 'batch'\nretries = 0";

/// A task on h1 that allocates memory on request.
struct Server<'a> {
    cell: &'a Cell,
    job: String,
    task: Task,
}

impl<'a> Server<'a> {
    /// Starts a job with one `hello`. `keys` are further lines of its job file.
    fn start(cell: &'a Cell, job: &str, keys: &str) -> Self {
        cell.submit("h1", &hello_job(cell, job, keys));
        Self::wait_for(cell, job, 1).remove(0)
    }

    /// Waits until the `count` tasks of a job respond to requests.
    fn wait_for(cell: &'a Cell, job: &str, count: usize) -> Vec<Self> {
        let tasks = cell.wait_listening("h1", job, count, &names(&["h1"]));
        tasks.into_values().map(|task| Self { cell, job: job.to_owned(), task }).collect()
    }

    fn allocate(&self, bytes: u64) {
        let response = self.cell.http_get(&self.task, &format!("/alloc?mib={}", bytes / MIB));
        assert!(response.contains("MiB kept"), "{}: {response}", self.job);
    }

    /// Waits until `covey show` shows something that satisfies `is_right`, and returns that.
    fn wait(&self, what: &str, is_right: impl Fn(&Value) -> bool) -> Value {
        let name = format!("{}/{}", self.job, self.task.index);
        self.cell.wait(&format!("{name}: {what}"), || {
            let task = self.cell.json("h1", &["task", &name])?;
            if is_right(&task) { Ok(task) } else { Err(task.to_string()) }
        })
    }

    /// Waits until the task requests more memory than `bytes`, and returns what `covey show` shows.
    fn wait_request_above(&self, bytes: u64) -> Value {
        self.wait(&format!("the request exceeds {} MiB", bytes / MIB), |task| memory(task, "request") > bytes)
    }

    /// Lets a batch task exit, and waits for its success.
    fn finish(&self) {
        self.cell.http_get(&self.task, "/exit?code=0");
        let task = self.wait("it succeeds", |task| task["state"] == "succeeded");
        assert_eq!(task["restarts"], 0, "{task}");
    }

    /// Checks that the task's first process still responds.
    fn assert_undisturbed(&self) {
        assert_undisturbed(self.cell, &self.job, &self.task);
        assert!(self.cell.http_get(&self.task, "/healthz").contains("200 OK"), "{}", self.job);
    }
}

/// Writes a job file for `hello` without limits, and returns its path. `keys` are further lines of the file.
fn hello_job(cell: &Cell, job: &str, keys: &str) -> String {
    let text = format!(
        "name = '{job}'\ntask.image = 'hello:1'\ntask.ports = ['http']\ntask.settle = '0s'\n{keys}\n"
    );
    cell.file(&format!("{job}.toml"), &text)
}

/// Checks that a task has never been restarted, and that the kernel has killed none of its processes.
fn assert_undisturbed(cell: &Cell, job: &str, before: &Task) {
    let task = cell.json("h1", &["task", &format!("{job}/{}", before.index)]).unwrap();
    assert_eq!(task["state"], "running", "{task}");
    assert_eq!(task["pid"], before.pid, "{task}");
    assert_eq!(task["restarts"], 0, "{task}");
    assert_eq!(task["oom_kills"], 0, "{task}");
}

/// Returns the memory in a task's `usage`, `request` or `limit`, in bytes.
fn memory(task: &Value, field: &str) -> u64 {
    task[field]["memory_bytes"].as_u64().unwrap_or_default()
}

/// Returns the items that a `covey` command lists.
fn list(cell: &Cell, args: &[&str]) -> Vec<Value> {
    items(cell.json("h1", args).unwrap())
}

/// Waits until `covey why` prints all of `words` for a job or a task.
fn wait_explained(cell: &Cell, subject: &str, words: &[&str]) {
    cell.wait(&format!("`covey why {subject}` prints {words:?}"), || {
        let text = cell.covey("h1", &["why", subject])?;
        if words.iter().all(|word| text.contains(word)) { Ok(()) } else { Err(text) }
    });
}
