//! A new version that is judged by its own error rate, with real containers. Needs root.

use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    thread::sleep,
    time::{Duration, Instant},
};

use crate::support::node::{Node, TIMEOUT, get};

const ENDPOINT: &str = r#"http = "/metrics", port = "http""#;

/// A job without its `command`. `task` has additional keys for that table.
fn job(task: &str) -> String {
    format!(
        r#"name = "web"
[update]
watch = "0s"
gate = {{ metric = 'http_requests_total{{code=~"5.."}}', of = "http_requests_total", above = "5%", for = "0s" }}
[task]
image = "hello:1"
ports = ["http"]
settle = "0s"
{task}
"#
    )
}

fn with_argument(job: &str, argument: &str) -> String {
    format!("{job}command = ['/hello', '{argument}']\n")
}

/// Makes a single attempt to send a request to the task.
fn request_once(task: &serde_json::Value) -> io::Result<()> {
    let host = task["address"].as_str().unwrap_or_default();
    let address = format!("{host}:{}", task["ports"]["http"]);
    let address = address.parse::<SocketAddr>().map_err(io::Error::other)?;
    let patience = Duration::from_secs(2);
    let mut stream = TcpStream::connect_timeout(&address, patience)?;
    stream.set_read_timeout(Some(TIMEOUT / 4))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: hello\r\nConnection: close\r\n\r\n")?;
    stream.read_to_end(&mut Vec::new()).map(drop)
}

fn submit(node: &Node, file: &str, options: &[&str]) {
    let path = node.dir.path().join("job.toml");
    fs::write(&path, file).unwrap();
    let mut arguments = vec!["run", path.to_str().unwrap()];
    arguments.extend_from_slice(options);
    let run = node.covey(&arguments);
    assert!(run.status.success(), "{run:?}");
}

/// Sends requests until the last update is over, and returns what `covey show` says then.
fn updated(node: &Node, file: &str, options: &[&str]) -> String {
    submit(node, file, options);
    let began = Instant::now();
    loop {
        let job = node.covey(&["job", "web"]);
        let text = String::from_utf8_lossy(&job.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
        if !text.contains("updating") {
            return text;
        }
        assert!(began.elapsed() < TIMEOUT, "{text}");
        // The update may replace this copy at any moment. The next round reads the address again.
        let _ = request_once(&node.task("web/0"));
        sleep(Duration::from_millis(50));
    }
}

/// Waits until there is a version to roll back to.
fn wait_until_passed(node: &Node) {
    let began = Instant::now();
    while !String::from_utf8_lossy(&node.covey(&["history", "web", "--json"]).stdout)
        .contains("\"passed\":true")
    {
        assert!(began.elapsed() < TIMEOUT, "its first version has not passed");
        sleep(Duration::from_millis(20));
    }
}

/// Runs a good version of `job`, then one that responds with errors, and then another good one.
fn assert_only_the_bad_version_is_rolled_back(node: &Node, job: &str, options: &[&str]) {
    submit(
        node,
        &with_argument(job, "--tick=1000"),
        &[options, &["--wait", "--timeout", "60s"][..]].concat(),
    );
    wait_until_passed(node);
    let text = updated(node, &with_argument(job, "--broken=errors"), options);
    let why = r#"web/0 failed: http_requests_total{code=~"5.."} is 100% of http_requests_total, above 5%"#;
    assert!(text.contains("version 2 was rolled back") && text.contains(why), "{text}");

    let text = updated(node, &with_argument(job, "--tick=2000"), options);
    assert!(text.contains("1/1 ready, v3"), "{text}");
}

#[testing::needs(root, tools)]
#[test]
fn a_gate_reads_the_metrics_of_the_task_and_rolls_back_a_version_with_errors() {
    let node = Node::start("cpu=4,memory=512MiB");
    assert_only_the_bad_version_is_rolled_back(&node, &job(&format!("metrics = {{ {ENDPOINT} }}")), &[]);
}

/// A job from covey 2.0.0 may have this form, which a job file cannot. The task has no `metrics`, so only the gate sends
/// requests to it.
#[testing::needs(root, tools)]
#[test]
fn a_gate_with_its_own_endpoint_stops_reading_when_the_update_is_over() {
    let node = Node::start("cpu=4,memory=512MiB");
    let options = ["--set", "update.gate.http=/metrics", "--set", "update.gate.port=http"];
    assert_only_the_bad_version_is_rolled_back(&node, &job(""), &options);
    let requests = || {
        let vars = get(&node.task("web/0"), "/vars");
        let count = vars.lines().find_map(|line| line.strip_prefix("hello_requests_total "));
        count.and_then(|count| count.parse::<u64>().ok()).unwrap()
    };
    let before = requests();
    sleep(Duration::from_millis(4_500));
    assert_eq!(requests(), before + 1, "its metrics are still read");

    let set = node.covey(&["set", "web", "update.watch=1s"]);
    assert!(set.status.success(), "{set:?}");
}

#[testing::needs(root, tools)]
#[test]
fn set_explains_a_gate_that_a_rollback_left_without_metrics() {
    let node = Node::start("cpu=4,memory=512MiB");
    node.run_job("name = 'web'\n[task]\nimage = 'hello:1'\nports = ['http']\nsettle = '0s'\n");
    wait_until_passed(&node);
    let with_metrics = job(&format!("metrics = {{ {ENDPOINT} }}"));
    let text = updated(&node, &with_argument(&with_metrics, "--broken=errors"), &[]);
    assert!(text.contains("version 2 was rolled back"), "{text}");

    let refused = node.covey(&["set", "web", "count=2"]);
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && said.contains("a rollback keeps"), "{said}");
    let repaired =
        node.covey(&["set", "web", "count=2", "task.metrics.http=/metrics", "task.metrics.port=http"]);
    assert!(repaired.status.success(), "{repaired:?}");
}
