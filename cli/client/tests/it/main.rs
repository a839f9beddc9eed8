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
