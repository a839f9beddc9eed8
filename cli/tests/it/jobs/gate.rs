//! A new version that is judged by its own error rate, with real containers. Needs root.

use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    thread::sleep,
    time::{Duration, Instant},
};

use crate::support::node::{Node, TIMEOUT, get};

const JOB: &str = r#"
name = "web"
[update]
watch = "0s"
gate = { http = "/metrics", port = "http", metric = 'http_requests_total{code=~"5.."}', of = "http_requests_total", above = "5%", for = "0s" }
[task]
image = "hello:1"
ports = ["http"]
settle = "0s"
command = ["/hello", "#;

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

/// Sends requests until the last update is over, and returns what `covey job show` says then.
fn updated(node: &Node, args: &str) -> String {
    fs::write(node.dir.path().join("job.toml"), format!("{JOB}{args}]\n")).unwrap();
    let run = node.covey(&["run", node.dir.path().join("job.toml").to_str().unwrap()]);
    assert!(run.status.success(), "{run:?}");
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

#[testing::needs(root, tools)]
#[test]
fn a_version_that_answers_with_errors_is_rolled_back_and_a_good_one_is_not_asked_for_ever() {
    let node = Node::start("cpu=4,memory=512MiB");
    node.run_job(&format!("{JOB}\"--tick=1000\"]\n"));
    // Wait until there is a version to roll back to.
    let began = Instant::now();
    while !String::from_utf8_lossy(&node.covey(&["history", "web", "--json"]).stdout)
        .contains("\"passed\":true")
    {
        assert!(began.elapsed() < TIMEOUT, "its first version has not passed");
        sleep(Duration::from_millis(20));
    }
    let text = updated(&node, "\"--broken=errors\"");
    let why = r#"web/0 failed: http_requests_total{code=~"5.."} is 100% of http_requests_total, above 5%"#;
    assert!(text.contains("version 2 was rolled back") && text.contains(why), "{text}");

    let text = updated(&node, "\"--tick=2000\"");
    assert!(text.contains("1/1 ready, v3"), "{text}");
    let requests = || {
        let vars = get(&node.task("web/0"), "/vars");
        let count = vars.lines().find_map(|line| line.strip_prefix("hello_requests_total "));
        count.and_then(|count| count.parse::<u64>().ok()).unwrap()
    };
    let before = requests();
    sleep(Duration::from_millis(4_500));
    assert_eq!(requests(), before + 1, "its metrics are still read");
}
