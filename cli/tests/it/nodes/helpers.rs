//! The confinement of the helper processes. The DNS responder and the mesh are tested in their own crates.

use std::{
    io::Write as _,
    net::TcpListener,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use serde_json::json;
use sys::sandbox::{
    Capability::{self, CAP_CHOWN, CAP_DAC_OVERRIDE, CAP_FOWNER, CAP_FSETID, CAP_SETFCAP, CAP_SYS_ADMIN},
    Status,
};

use crate::support::binary;

/// Starts a helper, which then waits for more input, and checks what the kernel says about it.
fn assert_confined(subcommand: &str, input: &str, allowed: &[Capability]) {
    let dir = tempfile::tempdir().unwrap();
    // The evaluator of configurations maps the first page of this file.
    let errors = tempfile::tempfile().unwrap();
    errors.set_len(4096).unwrap();
    let mut command = Command::new(binary());
    command.arg(subcommand).arg(dir.path()).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors);
    let mut child = command.spawn().unwrap();
    child.stdin.as_mut().unwrap().write_all(input.as_bytes()).unwrap();
    let deadline = Instant::now() + Duration::from_secs(30);
    let status = loop {
        let status = Status::of(child.id()).unwrap();
        if status.is_confined_to(allowed) || Instant::now() > deadline {
            break status;
        }
        thread::sleep(Duration::from_millis(10));
    };
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(status.is_confined_to(allowed), "{subcommand}: {status:x?}");
}

#[test]
fn the_processes_that_evaluate_sql_and_starlark_are_confined() {
    let start =
        json!({"sql": "select * from events", "user": "ann", "memory_bytes": 512 << 20, "seconds": 600});
    assert_confined(query::child::SUBCOMMAND, &format!("{start}\n"), &[]);
    assert_confined(render::child::SUBCOMMAND, "", &[]);
}

#[test]
fn the_processes_that_copy_volumes_are_confined() {
    // This store never responds, so the backup process keeps waiting.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("s3:http://{}/bucket", listener.local_addr().unwrap());
    let store = backup::Store { url, ..backup::Store::default() };
    let request = backup::Request { store, repository: "cell".into(), work: backup::Work::List };
    let line = serde_json::to_string(&request).unwrap() + "\n";
    assert_confined(backup::child::SUBCOMMAND, &line, &[CAP_CHOWN, CAP_DAC_OVERRIDE, CAP_FOWNER, CAP_FSETID]);
    assert_confined(backup::transfer::SEND_SUBCOMMAND, "", &[CAP_DAC_OVERRIDE, CAP_SYS_ADMIN]);
    let of_receiver = [CAP_CHOWN, CAP_DAC_OVERRIDE, CAP_FOWNER, CAP_FSETID, CAP_SETFCAP, CAP_SYS_ADMIN];
    assert_confined(backup::transfer::RECEIVE_SUBCOMMAND, "", &of_receiver);
}
