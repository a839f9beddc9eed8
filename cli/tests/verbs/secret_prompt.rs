//! Tests of `covey secret set` on a terminal.

use std::{
    fs::File,
    io::{Read as _, Write as _},
    process::Stdio,
};

use api::{Call, JobName, Secret, calls};
use nix::{
    pty::openpty,
    sys::termios::{LocalFlags, tcgetattr},
};
use serde_json::json;

use super::fake_agent::{FakeAgent, Finished, end, item};

/// Types `keys` at the prompt, and checks that the echo is off meanwhile and restored afterwards.
fn type_at_prompt(fake: &FakeAgent, keys: &str) -> Finished {
    let pty = openpty(None, None).unwrap();
    let before = tcgetattr(&pty.slave).unwrap().local_flags;
    let mut command = fake.command(&["secret", "set", "db"]);
    command.stdin(pty.slave.try_clone().unwrap()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // Wait for the prompt.
    child.stderr.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    assert!(!tcgetattr(&pty.slave).unwrap().local_flags.contains(LocalFlags::ECHO));
    let mut keyboard = File::from(pty.master);
    keyboard.write_all(keys.as_bytes()).unwrap();
    let done = Finished::of(child.wait_with_output().unwrap());
    assert_eq!(tcgetattr(&pty.slave).unwrap().local_flags, before);
    done
}

#[test]
fn a_typed_value_is_set_without_its_newline() {
    let fake = FakeAgent::new(|_, _| vec![item(json!({})), end()]);
    assert_eq!(type_at_prompt(&fake, "pasé\x7fs\r").code, Some(0));
    let set =
        calls::SetSecret { secret: JobName::split("db"), value: Secret::encode(b"pass"), by_run: false };
    assert_eq!(fake.calls(), [Call::from(set)]);
}

#[test]
fn ctrl_c_sets_nothing() {
    let fake = FakeAgent::new(|_, _| vec![end()]);
    assert_eq!(type_at_prompt(&fake, "pa\x03").code, Some(1));
    assert!(fake.calls().is_empty());
}
