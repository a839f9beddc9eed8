//! What docs/ci.md describes: API tokens, the example workflow, and releases to several cells. Needs root.

use std::{
    env, fs,
    net::{TcpListener, TcpStream},
    os::unix::fs::symlink,
    process::{Command, Stdio},
};

use tempfile::TempDir;

use crate::{
    access::{done, until},
    cell::text,
    support::{self, node::Node},
};

const GUIDE: &str = include_str!("../../../../docs/ci.md");
const WORKFLOW: &str = include_str!("../../../../examples/ci/deploy.yml");
const JOB: &str = include_str!("../../../../examples/ci/web.toml");
const BROKEN: &str = "command = ['/hello', '--broken', 'exit']";

/// A machine of a CI system, which has only the binary, an address and a token.
struct Runner {
    home: TempDir,
    server: String,
    token: String,
}

impl Runner {
    /// Creates the token with the guide's command.
    fn new(node: &Node) -> Runner {
        let nodes = || node.json(&["nodes", "--json"]);
        until("the node is the placer", || nodes()["items"][0]["placer"] == true);
        let server = nodes()["items"][0]["addr"].as_str().unwrap().to_owned();
        let line = GUIDE.lines().find_map(|line| line.strip_prefix("$ covey ")).unwrap();
        let token = done(support::command(node.dir.path(), &line.split(' ').collect::<Vec<_>>()));
        let home = tempfile::tempdir().unwrap();
        symlink(fs::canonicalize(support::binary()).unwrap(), home.path().join("covey")).unwrap();
        Runner { home, server, token }
    }

    /// Runs a script as GitHub does for `shell: bash`.
    fn shell(&self, script: &str) -> Command {
        let home = self.home.path();
        let mut command = Command::new("bash");
        command.args(["--noprofile", "--norc", "-eo", "pipefail", "-c", script]);
        command.current_dir(home).stdin(Stdio::null()).env_clear().env("HOME", home);
        command.env("PATH", format!("{}:{}", home.display(), env::var("PATH").unwrap()));
        command.env("COVEY_SERVER", &self.server).env("COVEY_TOKEN", &self.token);
        command.env("GITHUB_STEP_SUMMARY", home.join("summary"));
        command
    }

    #[track_caller]
    fn fails(&self, script: &str, reason: &str) {
        let output = self.shell(script).output().unwrap();
        assert!(!output.status.success() && text(&output).contains(reason), "{script}: {}", text(&output));
    }

    /// Writes the example job with a further key of its task, and with quick updates.
    fn check_out(&self, task_key: &str) {
        let job = format!("{JOB}grace = '0s'\n{task_key}\n[update]\nwatch = '0s'\nretries = 0\n");
        fs::write(self.home.path().join("web.toml"), job).unwrap();
    }
}

/// Returns the workflow's commands for an event. The binary under test replaces the installation.
fn steps(event: &str) -> String {
    let mut script = String::new();
    for step in WORKFLOW.split("\n      - name: ").skip(1).filter(|step| !step.starts_with("Install covey")) {
        let (keys, commands) = step.split_once("run: |").unwrap();
        if !keys.contains("if:") || keys.contains(&format!("if: github.event_name == '{event}'\n")) {
            script += commands;
        }
    }
    script
}

fn version(node: &Node) -> Option<u64> {
    node.json(&["job", "shop-web", "--json"])["version"].as_u64()
}

#[test]
fn the_guide_shows_the_files_of_the_example() {
    assert!(GUIDE.contains(WORKFLOW));
    assert!(GUIDE.contains(JOB));
}

#[testing::needs(root, tools)]
#[test]
fn the_workflow_deploys_a_good_release_and_fails_for_a_bad_one() {
    let node = Node::start("cpu=2,memory=1GiB");
    let runner = Runner::new(&node);
    runner.check_out("");
    done(runner.shell(&steps("pull_request")));
    let summary = fs::read_to_string(runner.home.path().join("summary")).unwrap();
    assert!(summary.contains("\nshop-web would be created"), "{summary}");
    assert_eq!(version(&node), None);

    assert!(done(runner.shell(&steps("push"))).contains("shop-web is settled"));
    runner.check_out(BROKEN);
    runner.fails(&steps("push"), "shop-web did not settle");
    until("the release is rolled back", || version(&node) == Some(1));

    assert!(!runner.home.path().join(".config").exists());
    until("the audit log names the token", || {
        text(&node.covey(&["audit", "--user", "ci@root"])).contains("root/shop-web")
    });
}

#[testing::needs(root, tools)]
#[test]
fn a_token_takes_neither_an_outside_domain_nor_the_port_of_a_program() {
    let address = "127.0.0.1:15491";
    let program = TcpListener::bind(address).unwrap();
    let node = Node::start("cpu=2,memory=1GiB");
    let mut runner = Runner::new(&node);
    runner.check_out("");
    let publish = format!("covey run web.toml --set 'publish=[\"{address}:80\"]'");
    runner.fails(&publish, "--grant ports:15491");
    runner
        .fails("covey run web.toml --set domain=api.payments.example", "--grant domain:api.payments.example");

    let create = ["token", "--role", "api", "--name", "wide", "--stack", "shop", "--grant", "ports:15491"];
    runner.token = done(support::command(node.dir.path(), &create));
    done(runner.shell(&publish));
    let is_withheld = || text(&node.covey(&["why", "shop-web"])).contains("released_ports");
    until("the node withholds the port", is_withheld);
    drop(program);
    assert!(node.covey(&["restart", "shop-web"]).status.success());
    assert!(TcpStream::connect(address).is_err());
    assert!(is_withheld());
}

#[testing::needs(root, tools)]
#[test]
fn a_failure_tells_a_stranger_nothing_about_the_job() {
    let node = Node::start("cpu=2,memory=1GiB");
    let runner = Runner::new(&node);
    let file = node.dir.path().join("typo.toml");
    fs::write(&file, "name = 'typo'\n[task]\nimage = 'file:///bin/busybox'\ncommand = ['/private-program']")
        .unwrap();
    assert!(node.covey(&["run", "--detach", file.to_str().unwrap()]).status.success());
    for words in ["why root/typo", "why root/typo/0", "why", "ps --all", "task ls --all", "show root/typo"] {
        let args: Vec<&str> = words.split(' ').chain(["--json"]).collect();
        until(words, || text(&node.covey(&args)).contains("private-program"));
        let seen = text(&runner.shell(&format!("covey {words} --json")).output().unwrap());
        assert!(seen.contains("typo") && !seen.contains("private-program"), "{words}: {seen}");
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_token_creates_no_credentials_and_its_certificate_ends_with_it() {
    let node = Node::start("cpu=2,memory=1GiB");
    let runner = Runner::new(&node);
    runner.fails("COVEY_TOKEN= covey ps", "COVEY_SERVER needs a token");
    for command in ["token --role api --name more", "ui --on-node", "history blog"] {
        runner.fails(&format!("covey {command}"), "is limited to the stack shop");
    }
    done(runner.shell("covey login -c saved --node $COVEY_SERVER; covey ps -c saved"));

    let tokens = node.json(&["token", "ls", "--json"]);
    let listed = &tokens["items"][0];
    assert_eq!(listed["api"]["stack"], "shop", "{tokens}");
    assert!(node.covey(&["token", "rm", listed["id"].as_str().unwrap()]).status.success());
    runner.fails("covey ps -c saved", "`ci@root` was revoked");
    runner.fails("covey ps", "no such API token");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_release_to_several_cells_stops_at_the_first_rollback() {
    let staging = Node::start("cpu=2,memory=1GiB");
    let east = Node::start("cpu=2,memory=1GiB");
    let runner = Runner::new(&staging);
    let other = Runner::new(&east);
    done(runner.shell("covey login -c staging --node $COVEY_SERVER"));
    done(runner.shell(&format!("covey login -c east --node {} --token {}", other.server, other.token)));
    let release = "covey run web.toml --wait --timeout 2m -c staging -c east";

    runner.check_out("");
    runner.fails(&format!("{release} -c west"), "there is no context `west`");
    runner.fails(&format!("{release} --set cell=elsewhere"), "is meant for the cell `elsewhere`");
    runner.fails(
        &format!("{release} --set cell=elsewhere"),
        "the check for east failed, so no cell was changed",
    );
    assert_eq!(version(&staging), None);
    done(runner.shell(release));
    assert_eq!([version(&staging), version(&east)], [Some(1); 2]);

    runner.check_out(BROKEN);
    runner.fails(release, "stopped at staging (finished: none; not started: east)");
    assert_eq!(east.json(&["history", "shop-web", "--json"])["items"].as_array().unwrap().len(), 1);
}

#[testing::needs(root, tools)]
#[test]
fn a_user_makes_a_read_only_token_that_stays_out_of_a_stack_with_a_longer_name() {
    let node = Node::start("cpu=2,memory=1GiB");
    let mut runner = Runner::new(&node);
    let root = |args: &[&str]| done(support::command(node.dir.path(), args));
    let login = root(&["token", "--role", "user", "--name", "ann"]);
    done(runner.shell(&format!("covey login -c ann --node $COVEY_SERVER --token {}", login.trim())));
    let create = "covey -c ann cell token --role api --stack shop --name";
    runner.fails(&format!("{create} ci --owner root"), "may not create an API token");
    runner.fails(&format!("{create} ci --grant privileged"), "lacks that right");
    runner.fails("covey -c ann cell token", "is not an admin");

    root(&["token", "--role", "api", "--name", "other", "--stack", "shop-admin"]);
    runner.check_out("");
    runner
        .fails("sed s/shop-web/shop-admin-db/ web.toml > db.toml; covey run db.toml", "limited to the stack");

    runner.token = done(runner.shell(&format!("{create} look --read-only")));
    done(runner.shell("covey ps; covey diff web.toml | cat"));
    runner.fails("covey run web.toml", "is read-only");

    let listed = done(runner.shell("covey -c ann cell token ls --json"));
    let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
    assert_eq!(listed["items"].as_array().unwrap().len(), 1, "{listed}");
    done(runner.shell(&format!("covey -c ann cell token rm {}", listed["items"][0]["id"].as_str().unwrap())));
    runner.fails("covey ps", "no such API token");
}
