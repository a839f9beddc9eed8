//! Time from the start of `covey dev` to the first running task, as a new user sees it.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use test_vms::process::KillOnDrop;
use test_vms::wait::within;
use test_vms::{Error, Result, binary, scratch};

use crate::many::server_job;
use crate::report::{Series, show};

const GOAL: Duration = Duration::from_millis(300);
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn run(count: usize) -> Result<bool> {
    let covey = binary::covey()?;
    let mut series = Series::new("covey dev, covey run --wait");
    for _ in 0..count {
        series.push(once(&covey)?);
    }
    println!("  (no peers: their daemons are installed and started separately)");
    Ok(show(&[series], GOAL))
}

fn once(covey: &Path) -> Result<Duration> {
    let scratch = scratch()?;
    let socket = scratch.path().join("agent.sock");
    let file = scratch.path().join("job.toml");
    fs::write(&file, server_job("first", None)).map_err(Error::context("write a job file"))?;

    let begun = Instant::now();
    let dev = Command::new(covey)
        .arg("dev")
        .env("COVEY_SOCKET", &socket)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .map_err(Error::context("start covey dev"))?;
    let ran = first_task(covey, &socket, &file);
    let took = begun.elapsed();
    // SIGTERM also stops its containers.
    let has_ended = KillOnDrop(dev).terminate(TIMEOUT);
    ran?;
    has_ended
        .then_some(took)
        .ok_or_else(|| Error::Missing("covey dev did not end in 30 s after SIGTERM".into()))
}

fn first_task(covey: &Path, socket: &Path, file: &Path) -> Result<()> {
    if !within(TIMEOUT, Duration::from_millis(1), || UnixStream::connect(socket).is_ok()) {
        return Err(Error::Missing(format!("covey dev does not answer on {}", socket.display())));
    }
    let output = Command::new(covey)
        .args(["run", "--wait", "--timeout", "30s"])
        .arg(file)
        .env("COVEY_SOCKET", socket)
        .stdin(Stdio::null())
        .output()
        .map_err(Error::context("start covey run"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(Error::Missing(format!("covey run: {}", String::from_utf8_lossy(&output.stderr)))),
    }
}
