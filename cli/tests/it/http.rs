//! Tests the HTTP API of real agents over the socket, through `covey ui`, and over TLS. Needs root.

use std::{
    env, fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    os::unix::{fs::PermissionsExt, net::UnixStream, process::CommandExt},
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use api::http::Link;
use ledger::level::LEVEL;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::{self, Message, client::IntoClientRequest};

use crate::{
    access::{self, User, done},
    cell, support,
};

const UI: [&str; 3] = ["ui", "--key", "--json"];

/// A running `covey ui`.
struct Ui(Child, Link);

impl Ui {
    fn start(mut command: Command) -> Ui {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        Ui(child, serde_json::from_str(&line).unwrap())
    }
}

impl Drop for Ui {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn curl() -> Command {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--noproxy", "*"]);
    curl
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn every_answer_matches_the_openapi_file() {
    run_python("openapi.py");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_generated_python_client_lists_submits_and_removes_a_job() {
    run_python("generated_client.py");
}

#[testing::needs(root, tools)]
#[test]
fn the_job_schema_accepts_the_examples_and_agrees_with_the_parser() {
    run_python("job_schema.py");
}

/// Runs a script in `cli/tests` against an empty cell of one node.
fn run_python(name: &str) {
    support::own_network();
    let node = support::node::Node::start("cpu=2,memory=1GiB");
    let ui = Ui::start(support::command(node.dir.path(), &UI));
    // As in test-vms/scripts/needs.
    let below = |variable, path| env::var_os(variable).map(|dir| PathBuf::from(dir).join(path));
    let cache =
        below("COVEY_CACHE", "").or(below("XDG_CACHE_HOME", "covey")).or(below("HOME", ".cache/covey"));
    let mut script = Command::new(cache.unwrap().join("tools/python/bin/python"));
    script.arg(PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests").join(name));
    script.args([&ui.1.url, ui.1.key.as_ref().unwrap(), support::binary()]);
    let status = script.current_dir(node.dir.path()).env("no_proxy", "*").status();
    assert!(status.expect("`test-vms/scripts/needs test` installs Python").success());
}

#[testing::needs(root, tools)]
#[test]
fn the_socket_answers_root_as_the_command_line_does_and_refuses_others() {
    let node = support::node::Node::start("cpu=1");
    fs::set_permissions(node.dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let get = |path: &str, uid| {
        let socket = node.dir.path().join("agent.sock");
        let url = format!("http://localhost/v1/{path}");
        support::json(&curl().uid(uid).arg("--unix-socket").arg(socket).arg(url).output().unwrap())
    };
    node.run_job("name = 'idle'\ncount = 0\ntask = { image = 'hello:1', env = { A = 's3cret' } }");
    assert_eq!(get("jobs/-/idle", 0), node.json(&["job", "idle", "--json"]));
    assert_eq!(get("jobs/-/none", 0), node.json(&["job", "none", "--json"]));
    assert_eq!(get("jobs", 65534)["error"]["code"], "denied");
    assert!(cell::text(&node.covey(&["ui", "--on-node"])).contains("start its agent with --http"));
}

/// The scenario `metrics` does this with a real Prometheus.
#[testing::needs(root, tools)]
#[test]
fn a_metrics_token_reads_metrics_and_targets_but_no_jobs() {
    support::own_network();
    let temp = tempfile::tempdir().unwrap();
    let options = ["--http", "127.0.0.1:7412"];
    let node = cell::Node::start_version(temp.path(), "n1", "127.0.0.1:7411", &options, "", LEVEL);
    node.together(&["n1"]);
    let created = node.json(&["token", "--metrics", "--json"]);
    let token = created["token"].as_str().unwrap();
    let get = |path: &str, token: &str| {
        let mut curl = curl();
        curl.arg("--cacert").arg(temp.path().join("n1/http-cert.pem"));
        curl.args(["--write-out", "status %{http_code}", "--oauth2-bearer", token]);
        cell::text(&curl.arg(format!("https://127.0.0.1:7412{path}")).output().unwrap())
    };
    let metrics = get("/metrics", token);
    assert!(metrics.contains("covey_cell_has_placer{node=\"n1\"} 1"), "{metrics}");
    access::until("the node is a target", || get("/metrics/nodes", token).contains("\"127.0.0.1:7412\""));
    assert!(get("/metrics", "wrong").ends_with("status 401"));
    assert!(get("/v1/jobs", token).ends_with("status 401"));
    node.end(Signal::SIGTERM);
}

#[testing::needs(root, tools)]
#[test]
fn keys_have_the_rights_of_their_maker_and_survive_a_restart_of_the_agent() {
    support::own_network();
    let temp = tempfile::tempdir().unwrap();
    let address = "127.0.0.1:7411";
    let start =
        || cell::Node::start_version(temp.path(), "n1", address, &["--http", "127.0.0.1:7412"], "", LEVEL);
    let send = |link: &Link, path: &str, more: &[&str]| -> Value {
        let mut curl = curl();
        curl.arg("--cacert").arg(temp.path().join("n1/http-cert.pem")).args(more);
        curl.args(["--oauth2-bearer", link.key.as_ref().unwrap(), &format!("{}/v1/{path}", link.url)]);
        support::json(&curl.output().unwrap())
    };
    let error = |link, path, more: &[&str]| send(link, path, more)["error"]["code"].take();
    let on_node = |mut ui: Command| {
        serde_json::from_slice::<Link>(&ui.arg("--on-node").output().unwrap().stdout).unwrap()
    };
    let node = start();
    node.together(&["n1"]);
    let root = on_node(node.command(&UI));
    let mut root_ui = Ui::start(node.command(&UI));
    access::until("the page is listed", || send(&root, "summary", &[])["pages"]["n1"] == "127.0.0.1:7412");
    assert_eq!(error(&root, "jobs", &["-H", "Host: evil.example"]), "denied");
    assert_eq!(error(&root, "jobs", &["-H", "Host: n1:7412"]), Value::Null);
    assert_eq!(error(&root, "images/load", &["--json", r#"{"path": "/etc"}"#]), "denied");

    let token = send(&root, "tokens", &["--json", r#"{"role": "user", "name": "ann"}"#]);
    let user = User::login(temp.path().join("ann"), address, token["token"].as_str().unwrap());
    let too_long = user.command(&["ui", "--on-node", "--ttl", "90d"]).output().unwrap();
    assert!(cell::text(&too_long).contains("must end before your login"));
    let ann = on_node(user.command(&UI));
    let ann_ui = Ui::start(user.command(&UI));
    assert!(
        !fs::read_to_string(temp.path().join("n1/http-keys.json"))
            .unwrap()
            .contains(ann.key.as_ref().unwrap())
    );
    node.end(Signal::SIGTERM);
    assert_eq!(error(&root_ui.1, "jobs", &[]), "no_agent");
    let node = start();
    node.together(&["n1"]);
    assert_eq!(error(&root_ui.1, "jobs", &[]), Value::Null);
    assert_eq!(node.json(&["ui", "--end", "--json"]), json!({"keys": 1, "processes": 1}));
    assert!(root_ui.0.wait().unwrap().success());
    assert_eq!(error(&root, "jobs", &[]), "unauthenticated");

    for link in [&ann, &ann_ui.1] {
        assert_eq!(error(link, "jobs", &[]), Value::Null);
        assert_eq!(error(link, "nodes/n1/drain", &["--json", "{}"]), "denied");
    }
    let token = send(&ann, "api-tokens", &["--json", r#"{"name": "ci", "read_only": true}"#]);
    let ci = Link { url: ann.url.clone(), key: token["token"].as_str().map(String::from) };
    assert_eq!(send(&ci, "session", &[])["user"], "ci@ann");
    assert_eq!(error(&ci, "jobs", &[]), Value::Null);
    assert_eq!(error(&ci, "jobs/ann/web", &["-X", "DELETE"]), "denied");
    assert!(done(node.command(&["audit", "--user", "ann"])).contains("drain"));
    done(node.command(&["user", "rm", "ann"]));
    assert_eq!(error(&ci, "jobs", &[]), "unauthenticated");
    assert_eq!(error(&ann, "jobs", &[]), "denied");
    node.end(Signal::SIGTERM);
}

#[testing::needs(root, tools)]
#[test]
fn a_link_signs_a_browser_in_through_any_node_until_its_user_is_removed() {
    support::own_network();
    let temp = tempfile::tempdir().unwrap();
    let start = |name, args: &[&str], token: &str| {
        cell::Node::start_version(temp.path(), name, "127.0.0.1:0", args, token, LEVEL)
    };
    let n1 = start("n1", &["--http", "127.0.0.1:7421"], "");
    let first = n1.together(&["n1"]);
    let n2 = start("n2", &["--http", "127.0.0.1:7422", "--join", &first], &done(n1.command(&["token"])));
    n2.together(&["n1", "n2"]);
    let send = |node: u8, key: &str, path: &str, more: &[&str]| -> Value {
        let mut curl = curl();
        curl.arg("--cacert").arg(temp.path().join(format!("n{node}/http-cert.pem"))).args(more);
        curl.args(["--oauth2-bearer", key, &format!("https://127.0.0.1:742{node}/v1/{path}")]);
        support::json(&curl.output().unwrap())
    };
    let error = |key: &str, path: &str, more: &[&str]| send(1, key, path, more)["error"]["code"].take();
    let sign_in = |node: u8, added: &Value, check: bool| {
        let body = json!({"code": added["code"], "check": check, "browser": "curl"});
        send(node, "none", "sign-in", &["--json", &body.to_string()])
    };

    let added = n1.json(&["user", "add", "ann", "--admin", "--json"]);
    assert!(added["link"].as_str().unwrap().starts_with("https://127.0.0.1:742"), "{added}");
    assert_eq!(sign_in(2, &added, true)["user"], "ann");
    let session = sign_in(1, &added, false);
    let ann = session["key"].as_str().unwrap();
    assert_eq!(send(2, ann, "session", &[])["is_admin"], true);
    assert_eq!(sign_in(2, &added, false)["error"]["code"], "unauthenticated");

    let added = send(2, ann, "users", &["--json", r#"{"name": "eve", "read_only": true}"#]);
    let session = sign_in(2, &added, false);
    let eve = session["key"].as_str().unwrap();
    assert_eq!(session["read_only"], true);
    assert_eq!(error(eve, "jobs", &[]), Value::Null);
    assert_eq!(error(eve, "jobs/eve/web/stop", &["--json", "{}"]), "denied");
    assert_eq!(error(eve, "sign-in/links", &["--json", "{}"]), "denied");
    let login = User::login(temp.path().join("eve"), &first, added["token"].as_str().unwrap());
    assert!(cell::text(&login.command(&["ui", "--link"]).output().unwrap()).contains("is read-only"));

    let browsers = |key: &str| send(1, key, "browsers", &[])["items"].as_array().unwrap().clone();
    assert_eq!([browsers(ann).len(), browsers(eve).len()], [2, 1]);
    let of_ann = format!("browsers/{}", browsers(ann)[0]["id"].as_str().unwrap());
    assert_eq!(error(eve, &of_ann, &["-X", "DELETE"]), "not_found");
    assert_eq!(send(1, eve, "session", &["-X", "DELETE"])["keys"], 1);
    done(n2.command(&["user", "rm", "ann"]));
    for key in [ann, eve] {
        access::until("the browser is signed out", || error(key, "jobs", &[]) == "unauthenticated");
    }
    n2.end(Signal::SIGKILL);
    n1.end(Signal::SIGKILL);
}

#[testing::needs(root, tools)]
#[test]
fn covey_ui_with_a_login_continues_a_stream_through_another_node() {
    support::own_network();
    let temp = tempfile::tempdir().unwrap();
    let (mut nodes, addresses) = access::cell(temp.path(), &["n1", "n2", "n3"]);
    let token = nodes[0].json(&["token", "--role", "admin", "--name", "ann", "--json"]);
    let user = User::login(temp.path().join("ann"), &addresses[2], token["token"].as_str().unwrap());
    let ui = Ui::start(user.command(&UI));
    let mut curl = curl();
    curl.args(["--no-buffer", "--max-time", "120", "--oauth2-bearer", ui.1.key.as_ref().unwrap()]);
    curl.arg(format!("{}/v1/stream?of=/v1/summary&of=/v1/events?follow", ui.1.url));
    let mut curl = Ui(curl.stdout(Stdio::piped()).spawn().unwrap(), Link::default());
    let mut lines = BufReader::new(curl.0.stdout.take().unwrap()).lines().map_while(Result::ok);
    let mut is_sent = |label: &str, by: &cell::Node<'_>| {
        access::until("a label is set", || by.covey(&["label", "n1", label]).status.success());
        lines.any(|line| line.contains(&format!("labelled n1: {label}")))
    };
    assert!(is_sent("step=before", &nodes[0]));
    nodes.remove(2).end(Signal::SIGKILL);
    assert!(is_sent("step=after", &nodes[0]));
}

/// Types a line into a shell in `db/0`, and returns all messages until the socket closes.
fn type_into_shell(stream: impl Read + Write, key: &str, line: &'static str) -> String {
    let url = "ws://localhost/v1/jobs/-/db/tasks/0/terminal?rows=30&command=/busybox&command=sh";
    let mut request = url.into_client_request().unwrap();
    let protocols = format!("covey.terminal, covey.key.{key}");
    request.headers_mut().insert("sec-websocket-protocol", protocols.parse().unwrap());
    let Ok((mut socket, _)) = tungstenite::client(request, stream) else { panic!("the handshake failed") };
    socket.send(Message::binary(line)).unwrap();
    let mut all = String::new();
    while let Ok(message) = socket.read() {
        all.push_str(&String::from_utf8_lossy(&message.into_data()));
    }
    all
}

#[testing::needs(root, tools)]
#[test]
fn a_terminal_a_one_off_command_and_the_files_of_a_backup_reach_a_real_task() {
    let node = support::node::Node::start("cpu=2,memory=1GiB");
    let task =
        "image = 'file:///bin/busybox'\nsettle = '0s'\ngrace = '0s'\ncommand = ['/busybox', 'sleep', '9999']";
    node.run_job(&format!("name = 'db'\n[task]\n{task}\nvolumes = [{{ name = 'data', path = '/srv' }}]"));
    let ui = Ui::start(support::command(node.dir.path(), &UI));
    let key = ui.1.key.as_deref().unwrap();
    let line = "/busybox stty size; echo old > /srv/note; exit 7\n";
    let through_ui = TcpStream::connect(ui.1.url.trim_start_matches("http://")).unwrap();
    let through_agent = UnixStream::connect(node.dir.path().join("agent.sock")).unwrap();
    for said in [type_into_shell(through_ui, key, line), type_into_shell(through_agent, key, line)] {
        assert!(said.contains("30 80") && said.contains(r#""code":7"#), "{said}");
    }

    let send = |path: &str, more: &[&str]| {
        let url = format!("{}/v1/{path}", ui.1.url);
        curl().args(["--oauth2-bearer", key, &url]).args(more).output().unwrap()
    };
    let post = |path: &str, body: &str| support::json(&send(path, &["--json", body]));
    let store = tempfile::tempdir().unwrap();
    post("store", &serde_json::json!({"url": store.path(), "password": "correct horse"}).to_string());
    let saved = post("jobs/-/db/tasks/0/volumes/backup", "{}");
    let backup = format!("jobs/-/db/tasks/0/backups/{}", saved["backup"]["id"].as_str().unwrap());
    let note = || fs::read_to_string(node.dir.path().join("data/volumes/root/db/0/data/note")).unwrap();
    let started = post("jobs/-/db/run", r#"{"command": ["/busybox", "sh", "-c", "echo new > /srv/note"]}"#);
    assert!(started["job"].is_string(), "{started}");
    access::until("the command has written the file", || note() == "new\n");
    assert_eq!(send(&format!("{backup}/download?path=data/note"), &[]).stdout, b"old\n");
    assert_eq!(post(&format!("{backup}/restore-file"), r#"{"path": "data/note"}"#)["files"], 1);
    assert_eq!(note(), "old\n");
}
