//! Runs the standalone client. `cli/tests` covers the commands that it shares with the Linux binary.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use serde_json::Value;

const CLIENT: &str = env!("CARGO_BIN_EXE_covey-client");

/// Runs a command that must fail, and returns its error.
fn error_of(args: &[&str]) -> Value {
    let home = tempfile::tempdir().unwrap();
    let output =
        Command::new(CLIENT).args(args).arg("--json").env("XDG_CONFIG_HOME", home.path()).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    serde_json::from_slice::<Value>(&output.stdout).unwrap()["error"].take()
}

#[test]
fn commands_that_need_the_agent_say_what_to_do_instead() {
    for (line, hint) in [
        ("dev", "Linux machine"),
        ("node agent --data data", "Linux machine"),
        ("init", "covey init USER@HOST"),
        ("join n1 --token token", "covey join USER@HOST"),
        ("cell upgrade", "name the binary"),
        ("report whatif --snapshot cell.json", "leave out --snapshot"),
    ] {
        let error = error_of(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(error["code"], "unsupported", "{line}: {error}");
        assert!(error["hint"].as_str().unwrap().contains(hint), "{line}: {error}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn the_client_is_not_accepted_as_an_upgrade_for_nodes() {
    let error = error_of(&["cell", "upgrade", CLIENT]);
    assert!(error["message"].as_str().unwrap().contains("only its client"), "{error}");
}

/// Nothing listens at the node's address, so the error would be about that if the client tried to use the token.
#[cfg(unix)]
#[test]
fn a_login_that_could_not_be_saved_does_not_use_its_token() {
    let not_a_directory = tempfile::NamedTempFile::new().unwrap();
    let token = format!("covey1.{}.{}", "ab".repeat(32), "07".repeat(16));
    let mut login = Command::new(CLIENT);
    login.args(["login", "--node", "127.0.0.1:1", "--token", &token]);
    let output = login.env("XDG_CONFIG_HOME", not_a_directory.path()).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("cannot store credentials in"), "{output:?}");
}

#[test]
fn contradictory_arguments_for_ssh_are_rejected() {
    let home = tempfile::tempdir().unwrap();
    for (line, reason) in [
        ("init n1", "has no user"),
        ("join root@n2 n3", "as USER@HOST"),
        ("join n2 --install covey.deb", "as USER@HOST"),
        ("join root@n2 --token token", "leave out --token"),
        ("join root@n2 root@n3 --name n", "one at a time"),
    ] {
        let output =
            Command::new(CLIENT).args(line.split(' ')).env("XDG_CONFIG_HOME", home.path()).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{line}: {output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(reason), "{line}: {output:?}");
    }
}

#[test]
fn a_token_in_the_environment_is_not_ignored() {
    let home = tempfile::tempdir().unwrap();
    for (server, reason) in [
        (None, "COVEY_SERVER is empty or unset"),
        (Some(""), "COVEY_SERVER is empty or unset"),
        (Some("127.0.0.1:1"), "--role api"),
    ] {
        let mut command = Command::new(CLIENT);
        command.arg("ps").env("XDG_CONFIG_HOME", home.path()).env("COVEY_TOKEN", "junk");
        command.env_remove("COVEY_SERVER").envs(server.map(|server| ("COVEY_SERVER", server)));
        let output = command.output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
    }
}

#[cfg(unix)]
#[test]
fn without_a_cell_the_client_suggests_only_what_it_can_do() {
    let error = error_of(&["ps", "--socket", "/nonexistent/covey.sock"]);
    assert!(error["hint"].as_str().unwrap().ends_with("`covey init USER@HOST`"), "{error}");
}
