//! Damaged files in the data directory of a cell's only node, beside a running container. Needs root.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Child, Command, Stdio},
};

use nix::{sys::signal::Signal, unistd::alarm};

use crate::{
    access::{done, until},
    agent::start,
    cell::text,
    support::{command, kill, node::Node},
};

const JOB: &str = "name = 'web'\n[task]\nimage = 'hello:1'\nsettle = '0s'\nports = ['http']\n";

fn agent(dir: &Path) -> Command {
    let mut agent = command(dir, &["agent", "--listen", "127.0.0.1:0", "--data"]);
    agent.arg(dir.join("data"));
    agent
}

/// Starts an agent that cannot start, and returns when it waits.
pub(crate) fn waiting(agent: &mut Command) -> Child {
    let mut agent = agent.stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(agent.stderr.as_mut().unwrap()).lines().map(Result::unwrap);
    let line =
        lines.find(|line| line.contains("is listening on") || line.contains("cannot start, and waits"));
    assert!(line.as_ref().is_some_and(|line| line.contains("waits")), "{line:?}");
    agent
}

fn stop(node: &mut Node) {
    kill(&node.agent, Signal::SIGTERM);
    assert!(node.agent.wait().unwrap().success());
}

#[testing::needs(root, tools)]
#[test]
fn second_copies_replace_damaged_keys_but_not_during_a_trial() {
    let mut node = Node::start("cpu=2,memory=1GiB");
    let dir = node.dir.path().to_owned();
    let data = node.dir.path().join("data");
    node.run_job(JOB);
    let pid = node.task("web/0")["pid"].clone();
    let keys =
        || ["identity.json", "authority.json"].map(|name| fs::read_to_string(data.join(name)).unwrap());
    let good = keys();
    // Not JSON; JSON with a damaged key; missing.
    for damage in [
        "for file in identity.json authority.json format; do echo poison > $file; done",
        "sed -i 's/KEY-----\\\\nM/KEY-----\\\\nX/' identity.json authority.json",
        "rm identity.json format",
    ] {
        stop(&mut node);
        assert!(Command::new("sh").args(["-ec", damage]).current_dir(&data).status().unwrap().success());
        if !damage.starts_with("rm") {
            let damaged = keys();
            let mut on_trial = agent(&dir);
            // SAFETY: alarm is async-signal-safe.
            unsafe {
                on_trial.pre_exec(|| {
                    alarm::set(600);
                    Ok(())
                })
            };
            let ended = text(&on_trial.output().unwrap());
            assert!(
                ended.starts_with("Some(1)") && ended.contains("on trial") && keys() == damaged,
                "{ended}"
            );
        }
        node.agent = start(&dir);
        assert!(keys() == good, "{damage}");
        node.until("web/0", |task| task["pid"] == pid);
    }
    let doctor = node.json(&["doctor", "--json"]).to_string();
    for name in ["identity.json", "authority.json", "format"] {
        assert!(doctor.contains(&format!("{name} could not be read, and is quarantined")), "{doctor}");
    }
}

#[testing::needs(root, tools)]
#[test]
fn an_agent_that_cannot_go_on_waits_and_tells_each_command_why() {
    let mut node = Node::start("cpu=2,memory=1GiB");
    let dir = node.dir.path().to_owned();
    let data = node.dir.path().join("data");
    node.run_job(JOB);
    let pid = node.task("web/0")["pid"].clone();
    for names in [&["ledger.redb"][..], &["identity.json", "identity.copy"]] {
        stop(&mut node);
        let paths = names.iter().map(|name| data.join(name));
        let poison = "poison".repeat(1000);
        let good: Vec<_> = paths.map(|path| (fs::read(&path).unwrap(), path)).collect();
        good.iter().for_each(|(_, path)| fs::write(path, &poison).unwrap());
        let mut on_trial = agent(&dir);
        // SAFETY: alarm is async-signal-safe.
        unsafe {
            on_trial.pre_exec(|| {
                alarm::set(600);
                Ok(())
            })
        };
        assert_eq!(on_trial.output().unwrap().status.code(), Some(1));

        node.agent = waiting(&mut agent(&dir));
        for verb in ["doctor", "jobs"] {
            let said = text(&node.covey(&[verb]));
            let is_named = said.contains(names[0]) && said.contains("systemctl restart covey");
            assert!(said.starts_with("Some(1)") && is_named, "{said}");
        }
        assert_eq!(node.json(&["doctor", "--json"])["items"][0]["kind"], "not_started");
        assert_eq!(node.json(&["stop", "web", "--json"])["error"]["code"], "not_started");
        stop(&mut node);
        for (bytes, path) in good {
            assert_eq!(fs::read_to_string(&path).unwrap(), poison);
            fs::write(path, bytes).unwrap();
        }
        node.agent = start(&dir);
        node.until("web/0", |task| task["pid"] == pid);
    }

    // With an invalid configuration, a person sees the error, and systemd does not get into a restart loop.
    stop(&mut node);
    fs::write(dir.join("agent.toml"), "poison").unwrap();
    let mut wrong = agent(&dir);
    assert_eq!(wrong.arg("--config").arg(dir.join("agent.toml")).output().unwrap().status.code(), Some(1));
    let mut service = Command::new("sh");
    service
        .args(["-c", "SYSTEMD_EXEC_PID=$$ exec \"$@\"", "sh"])
        .arg(wrong.get_program())
        .args(wrong.get_args());
    node.agent = waiting(service.env("COVEY_SOCKET", dir.join("agent.sock")));
    assert!(text(&node.covey(&["doctor"])).contains("agent.toml"));
    stop(&mut node);

    // A damaged audit log starts over.
    fs::write(data.join("audit.redb"), "poison".repeat(1000)).unwrap();
    node.agent = start(&dir);
    done(command(&dir, &["scale", "web", "0"]));
    until("the change is in the log", || text(&node.covey(&["audit"])).contains("scale"));
    assert!(data.join("quarantine/audit.redb").exists());
}
