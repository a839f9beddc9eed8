//! Runs the built program. Because this test exists, cargo also builds the program for the tests of other crates.
#![allow(clippy::unwrap_used)]

use std::process::Command;

#[test]
fn the_exit_code_tells_how_the_server_ended() {
    for (args, code) in [(["--exit-after", "1"], 0), (["--broken", "exit"], 1), (["--tick", "0"], 2)] {
        let output = Command::new(env!("CARGO_BIN_EXE_covey-hello")).args(args).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{args:?}: {output:?}");
    }
}
