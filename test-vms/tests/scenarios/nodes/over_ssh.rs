//! A laptop with the standalone client sets up bare hosts through Debian's sshd. The cell on h1 is not used.

use std::process::Stdio;

use serde_json::Value;
use test_vms::{
    binary,
    debian::{PackageSet, with_dependencies},
};

use crate::scenarios::fixture::{Cell, stdout_of};

const LAPTOP: &str = "h2";

/// Creates the laptop and the `servers`, whose sshd is not running yet.
fn lab_with(story: &str, servers: &[&str]) -> Cell {
    let packages = PackageSet::get("sshd-1", &[("sshd", "-V")], &|| {
        let mut names = with_dependencies("openssh-server")?;
        names.extend(with_dependencies("sudo")?);
        Ok(names)
    });
    let packages = packages.unwrap();
    let lab = Cell::with_namespaces(story, 1);
    let add = |host: &str, script: &str, key: &str| {
        lab.add_host(host).unwrap();
        lab.give_own_files(host).unwrap();
        stdout_of(lab.exec(host, "/bin/sh").unwrap().args(["-ec", script, "sh"]).arg(&packages.root).arg(key))
    };
    let key = add(LAPTOP, include_str!("over_ssh/laptop.sh"), "");
    for &server in servers {
        add(server, include_str!("over_ssh/sshd.sh"), &key);
    }
    lab
}

/// Waits until a script succeeds on the laptop, and returns its stdout.
fn wait_for_success(lab: &Cell, script: &str) -> String {
    lab.wait(script, || {
        let output = lab.exec(LAPTOP, "/bin/sh").unwrap().args(["-ec", script]).output().unwrap();
        if !output.status.success() {
            return Err(format!("{output:?}"));
        }
        Ok(String::from_utf8(output.stdout).unwrap())
    })
}

fn start_sshd(lab: &Cell, host: &str) {
    lab.run_script(host, "/usr/sbin/sshd");
    wait_for_success(lab, &format!("ssh -n root@10.77.0.{} true", host.trim_start_matches('h')));
}

/// Runs the client on the laptop, and returns its only document. The word BINARY stands for the Linux binary.
fn client(lab: &Cell, line: &str, exit_code: i32) -> Value {
    let full = binary::covey().unwrap();
    let words = line.split(' ').map(|word| if word == "BINARY" { full.to_str().unwrap() } else { word });
    let mut command = lab.exec(LAPTOP, binary::client().unwrap().to_str().unwrap()).unwrap();
    command.args(words).arg("--json").env_remove("COVEY_DOWNLOAD_URL").stdin(Stdio::null());
    let output = command.env("DOCKER_HOST", "unix:///run/docker.sock").output().unwrap();
    assert_eq!(output.status.code(), Some(exit_code), "{line}: {output:?}");
    assert!(!format!("{output:?}").contains("covey1."), "{line} printed a token");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn assert_error(document: &Value, text: &str) {
    assert!(document["error"].to_string().contains(text), "{document}");
}

fn node_count(lab: &Cell) -> usize {
    client(lab, "node ls", 0)["items"].as_array().unwrap().len()
}

#[test]
#[ignore = "slow: run by make long"]
fn three_commands_on_a_laptop_turn_bare_hosts_into_a_cell_that_runs_its_application() {
    let servers = ["h3", "h4", "h5"];
    let docker =
        PackageSet::get("docker-1", &[("dockerd", "--version")], &|| with_dependencies("docker.io")).unwrap();
    let lab = lab_with("laptop", &servers);
    for server in servers {
        start_sshd(&lab, server);
    }
    let script = include_str!("over_ssh/application.sh");
    stdout_of(lab.exec(LAPTOP, "/bin/sh").unwrap().args(["-ec", script, "sh"]).arg(&docker.root));
    wait_for_success(&lab, "docker --host unix:///run/docker.sock info");

    client(&lab, "init root@10.77.0.3 --install BINARY", 0);
    client(&lab, "join ann@10.77.0.4 root@10.77.0.5 --install BINARY", 0);
    client(&lab, "run /srv/app/compose.yaml --wait --timeout 3m", 0);

    lab.wait_alive("h3", &servers);
    for number in 3..=5 {
        let page = wait_for_success(&lab, &format!("curl -fsS --noproxy '*' -m 5 10.77.0.{number}:8080"));
        assert_eq!(page, "built on the laptop\n");
    }
}

#[test]
#[ignore = "slow: run by make long"]
fn repeating_the_command_finishes_a_join_whose_second_host_failed() {
    let lab = lab_with("ssh-repeat", &["h3", "h4", "h5", "h6"]);
    for server in ["h3", "h4", "h6"] {
        start_sshd(&lab, server);
    }
    client(&lab, "init ann@10.77.0.3 --install BINARY", 0);

    let join = "join root@10.77.0.4 root@10.77.0.5 root@10.77.0.6 --install BINARY";
    let partial = client(&lab, join, 1);
    assert_error(&partial, "1 of 3 failed: root@10.77.0.5");
    assert_error(&partial["items"][1], "Connection refused");
    assert_eq!(node_count(&lab), 3);

    let agent_of_h4 = || lab.run_script("h4", "cat /var/lib/covey/lock");
    let agent = agent_of_h4();
    start_sshd(&lab, "h5");
    assert_eq!(client(&lab, join, 0)["items"][1]["node"], "h5");
    assert_eq!(node_count(&lab), 4);
    assert_eq!(agent_of_h4(), agent, "the agent was restarted");
}

#[test]
#[ignore = "slow: run by make long"]
fn a_setup_through_ssh_explains_its_obstacles_and_keeps_cells_apart() {
    let lab = lab_with("ssh-obstacles", &["h3", "h4"]);
    start_sshd(&lab, "h3");
    start_sshd(&lab, "h4");
    assert_error(&client(&lab, "init bob@10.77.0.3", 1), "sudo needs a password");
    assert_error(&client(&lab, "init root@10.77.0.3", 1), "set COVEY_DOWNLOAD_URL");

    let firewall = "nft 'add table ip hotel; add chain ip hotel in { type filter hook input priority 0; }; \
                    add rule ip hotel in udp sport 7411 drop'";
    lab.run_script(LAPTOP, firewall);
    let init = "init root@10.77.0.3 --install BINARY";
    assert_error(&client(&lab, init, 1), "allow UDP port 7411");
    lab.run_script(LAPTOP, "nft delete table ip hotel");
    assert_eq!(client(&lab, init, 0)["context"], "covey");

    assert_eq!(client(&lab, "init root@10.77.0.4 --install BINARY", 0)["context"], "covey-2");
    assert_error(&client(&lab, "join root@10.77.0.3", 1)["items"][0], "another cell");
    assert_eq!(client(&lab, init, 0)["context"], "covey");
    assert_eq!(node_count(&lab), 1);
    let tokens = client(&lab, "cell token ls", 0);
    assert!(tokens["items"].as_array().unwrap().is_empty(), "{tokens}");
}
