//! `covey job render`: configurations in Starlark, evaluated in a process of their own.

use std::{
    env, fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
    process::Command,
};

use serde_json::{Value, json};

use super::fake_agent::{FakeAgent, Finished};

/// A folder with these files, and no cell.
fn folder(files: &[(&str, &str)]) -> FakeAgent {
    let fake = FakeAgent::new(|_, _| panic!("asked"));
    files.iter().for_each(|(name, text)| drop(fake.file(name, text)));
    fake
}

fn render(fake: &FakeAgent, name: &str, more: &[&str]) -> Finished {
    let file = fake.socket().with_file_name(name).display().to_string();
    fake.covey(&[&["render", &file], more].concat())
}

const SERVICE: &str =
    "def service(image):\n    return dict(task = dict(image = image, env = dict(A = '1', B = 'two\\n')))\n";

#[test]
fn it_prints_job_files() {
    let web = "load('base.star', 'service')\nprint('hello')\njob(service('web:1'), name = 'web', count = arg('n', 2))\n";
    let fake = folder(&[("web.star", web), ("base.star", SERVICE)]);
    let done = render(&fake, "web.star", &["--set", "n=3"]);
    assert_eq!((done.code, done.err.trim()), (Some(0), "hello"), "{done:?}");
    let file = fake.file("web.toml", &done.out);
    let again = fake.covey(&[
        "render",
        &fake.socket().with_file_name("web.star").display().to_string(),
        "--set",
        "n=3",
        "--json",
    ]);
    let wanted =
        json!([{"name": "web", "count": 3, "task": {"image": "web:1", "env": {"A": "1", "B": "two\n"}}}]);
    assert_eq!(again.json(), wanted);
    // The printed text is a job file with the same meaning.
    let read = cli::jobfile::read(Path::new(&file), &[]).unwrap();
    assert_eq!(json!([read[0].document]), wanted);
}

/// Whatever a file does, covey survives and reports the location of the error.
#[test]
#[ignore = "slow: run by make long"]
fn no_file_can_harm_who_renders_it() {
    let cases = [
        ("x = 1\nfor i in range(10000000):\n    x += 1\n", "3:5: this takes more than 2000000 steps"),
        ("def f():\n    return f()\nf()\n", "2:12: functions call each other more than 200 deep"),
        (
            "x = 'a'\nfor i in range(60):\n    x = x + x\n",
            "3:5: this, or the statement after it, needs more than 1 GiB",
        ),
        ("x = 1\ny = max(range(2000000000))\n", " s of CPU time"),
        (
            "load('/etc/shadow', 'x')\n",
            "1:6: cannot read `/etc/shadow`: it is outside of the folder of the first file",
        ),
        ("load('../../etc/passwd', 'x')\n", "cannot read `../../etc/passwd`"),
        ("load('out.star', 'x')\n", "1:6: cannot read `out.star`: it is outside of the folder"),
        ("load('itself.star', 'x')\n", "1:6: cannot read `itself.star`"),
        ("load('pipe.star', 'x')\n", "1:6: cannot read `pipe.star`: it is not a file"),
        ("x = 'a' * 1000000\nfor i in range(1000):\n    print(x)\n", "this prints more than 64 MiB"),
    ];
    let fake = folder(&[]);
    symlink("/etc/hostname", fake.socket().with_file_name("out.star")).unwrap();
    symlink("itself.star", fake.socket().with_file_name("itself.star")).unwrap();
    nix::unistd::mkfifo(&fake.socket().with_file_name("pipe.star"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    for (text, wanted) in cases {
        fake.file("bad.star", text);
        let done = render(&fake, "bad.star", &[]);
        assert_eq!(done.code, Some(1), "{text}: {done:?}");
        assert!(done.err.contains(wanted), "{text}: {}", &done.err[done.err.len().saturating_sub(2000)..]);
    }
    let brackets = format!("x = {}{}\n", "[".repeat(200_000), "]".repeat(200_000));
    fake.file("deep.star", &brackets);
    let done = render(&fake, "deep.star", &[]);
    assert!(done.err.contains("deep.star:1:1: this is nested too deeply"), "{done:?}");
}

/// The examples of the repository are valid, and their tests pass.
#[test]
fn the_examples_can_be_rendered() {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples");
    let fake = folder(&[("cell.json", "{\"name\": \"test\", \"labels\": {\"zone\": {\"a\": 2}}}")]);
    let facts = fake.socket().with_file_name("cell.json").display().to_string();
    let jobs = |file: &str, more: &[&str]| -> Vec<String> {
        let path = examples.join(file).display().to_string();
        let done = fake.covey(&[&["render", &path, "--cell-facts", &facts, "--json"], more].concat());
        assert_eq!(done.code, Some(0), "{done:?}");
        let name = |job: &Value| job["name"].as_str().unwrap().to_owned();
        done.json().as_array().unwrap().iter().map(name).collect()
    };
    assert_eq!(jobs("web-app/app.star", &[]), ["db", "cache", "web"]);
    let shop = ["db-prod", "migrate-prod", "api-prod", "web-prod"];
    assert_eq!(jobs("shop/shop.star", &["--set", "env=prod", "--set", "tag=7"]), shop);
    assert_eq!(jobs("crawlers/crawlers.star", &[]).len(), 6);
    assert_eq!(jobs("nightly/backup.star", &[]), ["backup"]);
    assert_eq!(jobs("pipeline/pipeline.star", &[]), ["extract", "transform", "report"]);
    // `sidecar` has only job files. The scenario `allocs` runs them.
    // `stock_images` runs `compose`, and scenarios `monitoring` and `metrics`.
    // The scenario `apps` runs `notes`. `dask` and `mpi` have scenarios of their own.
    // `jobs::from_ci` runs `ci`.
    let tests = examples.join("shop/shop_test.star").display().to_string();
    let done = fake.covey(&["render", "--test", &tests]);
    assert!(done.code == Some(0) && done.out.ends_with("2 of 2 tests passed\n"), "{done:?}");
    let files = fs::read_dir(&examples).unwrap().filter(|entry| entry.as_ref().unwrap().path().is_dir());
    assert_eq!(files.count(), 15, "a new example needs a line here");
}

/// The controller reads the tasks and scales the job to their load. A script stands in for covey.
#[test]
fn the_controller_of_the_examples_scales_a_job() {
    let fake = folder(&[("cell.json", "")]);
    let dir = fake.socket().parent().unwrap().to_owned();
    let task = json!({"state": "running", "usage": {"cpu_milli": 190}, "limit": {"cpu_milli": 200}});
    fake.file("tasks.json", &json!({"items": [task, task, {"state": "pending"}]}).to_string());
    // After the first change the controller ends.
    let covey = fake.file(
        "covey",
        "#!/bin/bash\ncd \"$(dirname \"$0\")\"\nif [ \"$1 $2\" = 'task ls' ]; then cat tasks.json; else echo \"$@\" > asked; kill $PPID; fi\n",
    );
    fs::set_permissions(covey, fs::Permissions::from_mode(0o755)).unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/controller/autoscale.sh");
    let path = format!("{}:{}", dir.display(), env::var("PATH").unwrap());
    Command::new(script).args(["web", "1", "5", "0.1"]).env("PATH", path).status().unwrap();
    assert_eq!(fs::read_to_string(dir.join("asked")).unwrap(), "scale web 4\n");
}
