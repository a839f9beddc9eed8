//! Services that finish, and the health checks of images.

use std::{fs, os::unix::fs::symlink};

use serde_json::json;
use test_vms::image::ImageBuilder;

use crate::scenarios::fixture::Cell;

const ONCE: &str = r#"
name: once
services:
  seed:
    image: checked:1
    command: [sh, -c, "echo row >> /d/rows; echo first $$(wc -l < /d/rows)"]
    volumes: ["rows:/d"]
  web:
    image: checked:1
    healthcheck: { disable: true }
    depends_on: { seed: { condition: service_started } }
volumes: { rows: {} }
"#;

/// A cell of one host with the image `checked:1`, whose check hangs until the file `/well` exists.
fn cell_with_image(story: &str) -> Cell {
    let root = tempfile::tempdir().unwrap();
    let bin = root.path().join("bin");
    fs::create_dir(&bin).unwrap();
    fs::copy("/bin/busybox", bin.join("busybox")).unwrap();
    for program in ["sh", "sleep", "touch", "wc"] {
        symlink("busybox", bin.join(program)).unwrap();
    }
    let check = json!({
        "Test": ["CMD-SHELL", "test -e $MARK || sleep 1000"],
        "Interval": 200_000_000,
        "Timeout": 500_000_000,
        "Retries": 1,
    });
    let config = json!({"Cmd": ["sleep", "1000"], "Env": ["PATH=/bin", "MARK=/well"], "Healthcheck": check});
    let image = ImageBuilder::new("checked:1", config).dir(root.path()).finish();
    let cell = Cell::new(story, 1);
    cell.covey("h1", &["image", "load", &image.path().display().to_string(), "--name", &image.name]).unwrap();
    cell
}

fn wait_for_output(cell: &Cell, args: &[&str], wanted: &str) {
    cell.wait(wanted, || {
        let output = cell.covey("h1", args).map_err(|why| why.to_string())?;
        if output.contains(wanted) { Ok(()) } else { Err(output) }
    });
}

#[testing::needs(root, tools)]
#[test]
fn a_finished_service_runs_again_only_after_a_restart_or_a_change() {
    let cell = cell_with_image("finish");
    let expect_finished = |line: &str| {
        wait_for_output(&cell, &["jobs"], "finished");
        wait_for_output(&cell, &["logs", "once-seed"], line);
    };
    cell.run("h1", &cell.file("compose.yaml", ONCE));
    expect_finished("first 1");

    cell.kill_agent("h1").unwrap();
    cell.start_agent("h1").unwrap();
    expect_finished("first 1");

    cell.covey("h1", &["restart", "once-seed"]).unwrap();
    expect_finished("first 2");

    cell.run("h1", &cell.file("compose.yaml", &ONCE.replace("first", "second")));
    expect_finished("second 3");
}

#[testing::needs(root, tools)]
#[test]
fn the_check_of_an_image_times_out_and_decides_readiness_without_a_restart() {
    let cell = cell_with_image("image-check");
    let file = cell.file("app.toml", "name = 'app'\n[task]\nimage = 'checked:1'\n");
    let task = || cell.json("h1", &["tasks", "app"]).unwrap()["items"][0].clone();
    cell.submit("h1", &file);
    wait_for_output(&cell, &["events", "app"], "did not end within 500 ms");
    wait_for_output(&cell, &["why", "app"], "the command did not end within");
    assert_eq!(task()["ready"], false);

    cell.covey("h1", &["exec", "app/0", "--", "touch", "/well"]).unwrap();
    let ready = cell.wait("the task is ready", || {
        let now = task();
        if now["ready"].as_bool() == Some(true) { Ok(now) } else { Err(now.to_string()) }
    });
    assert_eq!(ready["restarts"], 0);
}
