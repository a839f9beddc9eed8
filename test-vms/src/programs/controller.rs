//! Runs `examples/controller` in a cell while the placer's node and the controller's node lose power.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use crate::image::{ImageBuilder, ImageLayout};
use crate::lab::{self, Lab};
use crate::wait::until;
use crate::{Error, Result};

/// The folder of the example.
pub const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/controller");
/// Far longer than any step takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Builds a stand-in for the image `busybox:1.37` from this machine's busybox.
///
/// # Errors
/// Fails if this machine has no `/bin/busybox`.
pub fn busybox_image() -> Result<ImageLayout> {
    let root = tempfile::tempdir().map_err(Error::file("create a directory in", std::env::temp_dir()))?;
    let bin = root.path().join("bin");
    let fill = || {
        fs::set_permissions(root.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        fs::create_dir(&bin)?;
        fs::copy("/bin/busybox", bin.join("busybox"))?;
        ["sh", "echo", "sleep", "cat"].iter().try_for_each(|name| symlink("busybox", bin.join(name)))
    };
    fill().map_err(Error::file("copy busybox to", &bin))?;
    Ok(ImageBuilder::new("busybox:1.37", json!({"Env": ["PATH=/bin"]})).dir(root.path()).finish())
}

/// The result of running the controller's batch under faults.
#[derive(Debug)]
pub struct Outcome {
    /// Whether the workers' job survived the faults, and the moved controller did not create another.
    pub ran_once: bool,
    /// Whether the controller succeeded and removed the workers' job.
    pub is_done: bool,
    /// The controller's log after it moved.
    pub log: String,
}

/// Runs the controller as the job `name` in a cell with five voters. While all twenty workers are running,
/// the hosts of the placer and the controller lose power. The workers finish only after the controller has
/// moved.
///
/// # Errors
/// Fails if a command fails, or a step takes more than three minutes.
pub fn batch_under_faults(lab: &Lab, name: &str) -> Result<Outcome> {
    let hosts = lab.hosts()?;
    let workers = format!("{name}-workers");
    let task = format!("{name}/0");
    let placer_of = |host: &str| {
        wait("a placer", || lab.json(host, &["cell"]), |cell| cell["placer"].is_string())
            .map(|cell| text(&cell["placer"]))
    };
    let first = placer_of("h1")?;
    let home = hosts.iter().find(|host| **host != first).cloned().unwrap_or_default();
    let file = gated_example(&lab::directory(lab.name()))?;
    let image = busybox_image()?;
    lab.covey("h1", &["image", "load", &image.path().display().to_string()])?;
    set_gate(lab, "h1", "wait")?;
    let named = format!("name={name}");
    let prefers = format!("prefer=[\"node={home}\"]");
    lab.covey("h1", &["run", &file, "--set", &named, "--set", &prefers])?;

    // Once all workers are running, every host also has the image.
    let before =
        wait("twenty workers run", || lab.json("h1", &["job", &workers]), |job| job["running"] == 20)?;
    let is_running = |task: &Value| task["state"] == "running" && task["stale"] == false;
    let own = text(&wait("the controller runs", || lab.json("h1", &["task", &task]), is_running)?["node"]);
    let mut crashed = vec![placer_of("h1")?, own];
    crashed.dedup();
    let seen_by = hosts.iter().find(|host| !crashed.contains(host)).cloned().unwrap_or_default();
    crashed.iter().try_for_each(|host| lab.crash(host))?;

    let ask = |args: &[&str]| lab.json(&seen_by, args);
    let has_moved = |task: &Value| is_running(task) && !crashed.contains(&text(&task["node"]));
    wait("the controller runs on another node", || ask(&["task", &task]), has_moved)?;
    let log = || lab.covey(&seen_by, &["logs", &task]).map(Value::from);
    wait("the controller says what it has found", log, |log| text(log).contains(&workers))?;
    let after = wait("the workers' job", || ask(&["job", &workers]), |job| job["stale"] == false)?;

    wait("the workers may end", || set_gate(lab, &seen_by, "go").map(Value::from), |_| true)?;
    let has_ended = |job: &Value| job["state"] == "succeeded" || job["state"] == "failed";
    let ended = wait("the controller ends", || ask(&["job", name]), has_ended)?;
    let left = wait("the list of jobs", || ask(&["jobs", "--all"]), |list| list["stale"] == false)?;
    let is_removed =
        left["items"].as_array().is_some_and(|jobs| jobs.iter().all(|job| job["name"] != *workers));
    let log = text(&wait("the controller's log", log, |_| true)?);
    Ok(Outcome {
        ran_once: !before["uid"].is_null() && before["uid"] == after["uid"] && !log.contains("created"),
        is_done: ended["state"] == "succeeded" && is_removed && log.contains("the batch is done"),
        log,
    })
}

/// Copies the example, with workers that run until the secret `gate` is `go`. Returns the controller's job file.
fn gated_example(to: &Path) -> Result<String> {
    let copy = || -> std::io::Result<()> {
        for file in ["batch.toml", "batch.sh"] {
            fs::copy(Path::new(EXAMPLE).join(file), to.join(file))?;
        }
        let mut workers: Value = serde_json::from_slice(&fs::read(Path::new(EXAMPLE).join("workers.json"))?)?;
        let script = "until read -r gate < /run/secrets/gate; [ \"$$gate\" = go ]; do sleep 1; done";
        workers["task"]["command"] = json!(["sh", "-c", script]);
        workers["task"]["secrets"] = json!(["gate"]);
        fs::write(to.join("workers.json"), workers.to_string())
    };
    copy().map_err(Error::file("copy the example to", to))?;
    Ok(to.join("batch.toml").display().to_string())
}

fn set_gate(lab: &Lab, host: &str, value: &str) -> Result<String> {
    let mut shell = lab.exec(host, "/bin/sh")?;
    let output = shell.args(["-c", &format!("echo {value} | covey secret set gate")]).output();
    match output {
        Ok(output) if output.status.success() => Ok(value.into()),
        failed => Err(Error::Missing(format!("cannot set the secret `gate`: {failed:?}"))),
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().into()
}

fn wait(what: &str, look: impl Fn() -> Result<Value>, is_so: impl Fn(&Value) -> bool) -> Result<Value> {
    until(what, TIMEOUT, POLL_INTERVAL, || match look() {
        Ok(found) if is_so(&found) => Ok(Ok(found)),
        Ok(found) => Ok(Err(found.to_string())),
        Err(why) => Ok(Err(why.to_string())),
    })
}
