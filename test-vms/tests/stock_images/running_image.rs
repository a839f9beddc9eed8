//! Fixture: a node that runs a job with an image.

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::PathBuf,
    process::{Command, Output},
    time::{Duration, Instant},
};

use serde_json::Value;
use test_vms::{jobs::port_address, node::Node};

use crate::stock_images::image::ImageLayout;

/// Far longer than any operation here takes.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct RunningImage {
    node: Node,
    job: &'static str,
}

impl RunningImage {
    /// Loads the image and runs it as `job`. `task` contains further lines of the `[task]` table; `#batch` in it makes
    /// a batch job.
    pub(crate) fn run(image: &ImageLayout, job: &'static str, task: &str) -> RunningImage {
        let node = Node::start().unwrap();
        let used = RunningImage { node, job };
        used.covey(&["image", "load", &image.path().display().to_string(), "--name", &image.name]);
        let text = format!(
            "name = \"{job}\"\n{}\n[task]\nimage = \"{}\"\nsettle = \"0s\"\n{task}\n",
            kind(task),
            image.name
        );
        let text = text.replace("#batch", "");
        used.node.run(job, &text).unwrap_or_else(|why| panic!("{why}\n{}", used.log()));
        used
    }

    pub(crate) fn output(&self, args: &[&str]) -> Output {
        self.node.covey(args).output().unwrap()
    }

    pub(crate) fn covey(&self, args: &[&str]) -> String {
        let output = self.output(args);
        assert!(output.status.success(), "covey {args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs a line of bash in which `covey` is the node's client.
    pub(crate) fn shell(&self, line: &str) -> Output {
        let covey = self.node.covey(&[]);
        let script =
            format!("set -o pipefail; client=(\"$@\"); covey() {{ \"${{client[@]}}\" \"$@\"; }}; {line}");
        let mut bash = Command::new("bash");
        bash.args(["-c", &script, "bash"]).arg(covey.get_program()).args(covey.get_args());
        for (name, value) in covey.get_envs() {
            match value {
                Some(value) => bash.env(name, value),
                None => bash.env_remove(name),
            };
        }
        bash.output().unwrap()
    }

    fn name(&self) -> String {
        format!("{}/0", self.job)
    }

    pub(crate) fn task(&self) -> Value {
        self.node.json(&["task", &self.name()]).unwrap()
    }

    /// The task's stdout, followed by its stderr.
    pub(crate) fn log(&self) -> String {
        let output = self.output(&["logs", &self.name()]);
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    /// Runs a command in the container and returns its stdout.
    pub(crate) fn exec(&self, command: &[&str]) -> String {
        self.covey(&[&["exec", &self.name(), "--"], command].concat())
    }

    /// Sends `request` to a port until the response contains `wanted`.
    pub(crate) fn wait_response(&self, port: &str, request: &[u8], wanted: &str) {
        let address = port_address(&self.task(), port).unwrap();
        let until = Instant::now() + TIMEOUT;
        loop {
            let answer = exchange(address, request, wanted.len());
            if answer.as_ref().is_ok_and(|answer| answer.contains(wanted)) {
                return;
            }
            assert!(Instant::now() < until, "{answer:?}\n{}", self.log());
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Waits until the log contains `wanted`.
    pub(crate) fn wait_log(&self, wanted: &str) {
        self.wait_until(wanted, |used| used.log().contains(wanted));
    }

    /// Waits until a condition is true.
    pub(crate) fn wait_until(&self, what: &str, so: impl Fn(&RunningImage) -> bool) {
        let until = Instant::now() + TIMEOUT;
        while !so(self) {
            assert!(Instant::now() < until, "timed out waiting for: {what}\n{}", self.log());
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Restarts the task in place and waits until it is healthy.
    pub(crate) fn restart(&self) {
        let before = self.task();
        self.covey(&["restart", self.job]);
        self.wait_until("the restarted task is healthy", |used| {
            let now = used.task();
            now["pid"] != before["pid"] && now["healthy"] == true && now["generation"] == before["generation"]
        });
    }

    /// The entries of a directory in the node's data directory.
    pub(crate) fn kept(&self, dir: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.node.data().join(dir)).into_iter().flatten();
        entries.map(|entry| entry.unwrap().path()).collect()
    }

    /// Stops the job; returns the event text that describes how its container ended.
    pub(crate) fn stop(&self) -> String {
        self.node.stop(self.job).unwrap();
        let events = self.node.items(&["events", "--job", self.job]).unwrap();
        let ended = events.iter().rfind(|event| event["kind"] == "exited");
        ended.map_or_else(|| format!("{events:?}"), |event| event["text"].as_str().unwrap().to_owned())
    }
}

fn kind(task: &str) -> &'static str {
    if task.contains("#batch") { "kind = \"batch\"" } else { "" }
}

/// Sends a request and reads until `least` bytes have arrived, or no more data arrives.
fn exchange(address: SocketAddr, request: &[u8], least: usize) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
    stream.write_all(request)?;
    let mut answer = Vec::new();
    let mut buffer = [0; 4096];
    while let Ok(n @ 1..) = stream.read(&mut buffer) {
        answer.extend(&buffer[..n]);
        if answer.len() >= least.max(1) && answer.ends_with(b"\n") {
            break;
        }
    }
    Ok(String::from_utf8_lossy(&answer).into_owned())
}
