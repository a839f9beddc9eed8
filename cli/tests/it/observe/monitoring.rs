//! Metrics of tasks and alerts on one node, with bad input. The scenarios `metrics` and `alerts` have several. Needs root.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    sync::mpsc,
    thread::{self, sleep},
    time::{Duration, Instant},
};

use serde_json::Value;

use crate::{
    access::{User, done},
    cell::text,
    support::{
        self,
        node::{Node, TIMEOUT, get},
    },
};

fn job(name: &str, path: &str) -> String {
    format!(
        "name = '{name}'\n[task]\nimage = 'hello:1'\ncpu = '500m'\nports = ['http']\nsettle = '0s'\ngrace = '0s'\n\
         metrics = {{ http = '{path}', port = 'http', interval = '1s' }}\n"
    )
}

/// Repeats a command until its output contains `wanted`.
pub(super) fn until(node: &Node, args: &[&str], wanted: &str) -> String {
    let began = Instant::now();
    loop {
        let said = text(&node.covey(args));
        if said.split_whitespace().collect::<Vec<_>>().join(" ").contains(wanted) {
            return said;
        }
        assert!(began.elapsed() < TIMEOUT, "{args:?}: {said}");
        sleep(Duration::from_millis(200));
    }
}

fn file(node: &Node, text: &str) -> String {
    let path = node.dir.path().join("alerts.toml");
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

#[testing::needs(root, tools)]
#[test]
fn a_job_whose_rule_has_an_unusable_regular_expression_is_refused() {
    let node = Node::start("cpu=1,memory=1GiB");
    for (regex, why) in [(r"\\p{Greek}", "is invalid"), ("(a{500}){500}", "is too large")] {
        let rule = format!("[[alert]]\nname = 'errors'\nmetric = 'errors{{code=~\"{regex}\"}}'\nabove = 1");
        let path = file(&node, &(job("web", "/metrics") + &rule));
        for verb in ["run", "diff"] {
            let said = text(&node.covey(&[verb, &path]));
            assert!(said.contains("the rule `errors` cannot be used") && said.contains(why), "{said}");
        }
    }
}

#[testing::needs(root, tools)]
#[test]
fn pages_that_are_huge_or_never_end_are_named_and_the_others_are_read() {
    let node = Node::start("cpu=4,memory=1GiB");
    for (name, path) in
        [("huge", "/vars?series=80000"), ("hangs", "/sleep?seconds=9999"), ("web", "/vars?series=5000")]
    {
        node.run_job(&job(name, path));
    }
    let pid = node.task("web/0")["pid"].clone();
    until(&node, &["metrics", "web/0"], "these are 32 of its 5007 series");
    until(&node, &["metrics", "web/0", "hello_sample7_total{path='/item/4999'}"], "path=\"/item/4999\"");
    until(&node, &["metrics", "hangs/0"], "no response within");
    until(&node, &["metrics", "huge/0"], "response too large (limit 4 MiB)");
    until(&node, &["metrics", "web/0", "a{"], "the selector must have");

    node.run_job(&job("web", "/vars").replace("interval", "keep = ['hello_kept_bytes'], interval"));
    get(&node.task("web/0"), "/alloc?mib=1");
    let kept = until(&node, &["metrics", "web/0"], "1048576 hello_kept_bytes");
    assert_eq!((kept.lines().count(), &node.task("web/0")["pid"]), (2, &pid), "{kept}");
}

/// Answers each request with the next status, and passes on its first line and its body.
fn webhook(listener: TcpListener, statuses: mpsc::Receiver<&'static str>) -> mpsc::Receiver<(String, Value)> {
    let (sender, got) = mpsc::channel();
    thread::spawn(move || {
        let mut status = "";
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let head: Vec<String> =
                (&mut stream).lines().map(Result::unwrap).take_while(|it| !it.is_empty()).collect();
            let body =
                serde_json::Deserializer::from_reader(&mut stream).into_iter().next().unwrap().unwrap();
            status = statuses.try_recv().unwrap_or(status);
            write!(stream.get_mut(), "HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
                .unwrap();
            let _ = sender.send((head[0].clone(), body));
        }
    });
    got
}

#[testing::needs(root, tools)]
#[test]
fn a_receiver_that_fails_is_named_and_then_gets_the_alert_and_nobody_sees_its_url() {
    let node = Node::start("cpu=4,memory=1GiB");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (status, statuses) = mpsc::channel();
    let receiver =
        format!("[[receiver]]\nname = 'ops'\nwebhook = 'http://{}/s3cret'\n", listener.local_addr().unwrap());
    status.send("307 Elsewhere\r\nlocation: /other").unwrap();
    let got = webhook(listener, statuses);
    let rule = "[[alert]]\nname = 'up'\njob = 'web'\nmetric = 'hello_healthy'\nabove = 0\nfor = '0s'\n";
    until(&node, &["alert", "set", &file(&node, rule)], "is about the job root/web, which does not exist");
    until(
        &node,
        &["alert", "set", &file(&node, &rule.replace("above", "abov"))],
        "alerts.toml:5:1: unknown key",
    );
    node.run_job(&job("web", "/vars"));
    let both = file(&node, &format!("{receiver}{rule}"));
    until(&node, &["alert", "set", &both], "set the rule up and the receiver ops");
    until(&node, &["alert", "set", &both], "unchanged");

    until(&node, &["doctor"], "the receiver ops has not accepted alerts");
    until(&node, &["why"], "it answered 307");
    let address = node.json(&["nodes", "--json"])["items"][0]["addr"].as_str().unwrap().to_owned();
    let token = done(support::command(node.dir.path(), &["token", "--role", "user", "--name", "eve"]));
    let eve = User::login(node.dir.path().join("eve"), &address, &token);
    let seen = done(eve.command(&["alert", "ls", "--json"]));
    assert!(
        seen.contains("node-gone") && !seen.contains("hello_healthy") && !seen.contains("127.0.0.1"),
        "{seen}"
    );
    assert!(
        text(&eve.command(&["alert", "set", &file(&node, &receiver)]).output().unwrap())
            .contains("not an admin")
    );

    status.send("200 OK").unwrap();
    let listed = until(&node, &["alert", "ls"], "ops webhook 0 all");
    assert!(listed.lines().all(|line| line.chars().count() <= 110) && listed.contains("firing"), "{listed}");
    node.covey(&["stop", "web"]);
    until(&node, &["rm", "web"], "Some(0)");
    until(&node, &["doctor"], "alert rules refer to jobs that do not exist");
    let id = got.recv_timeout(TIMEOUT).unwrap().1["id"].clone();
    loop {
        let (line, body) = got.recv_timeout(TIMEOUT).unwrap();
        assert_eq!((line.as_str(), &body["id"]), ("POST /s3cret HTTP/1.1", &id));
        if body["status"] == "resolved" {
            break;
        }
    }
    let snapshot = node.dir.path().join("cell.json").display().to_string();
    until(&node, &["snapshot", "save", &snapshot], "Some(0)");
    let shown = [&["alert", "ls"][..], &["events"], &["audit"], &["doctor"]]
        .map(|args| text(&node.covey(&[args, &["--json"]].concat())));
    let shown = shown.concat() + &String::from_utf8_lossy(&fs::read(snapshot).unwrap());
    assert!(shown.contains("alert_resolved") && !shown.contains("s3cret"), "{shown}");
}
