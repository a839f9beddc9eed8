//! This version and the previous release in one cell. `make test-previous` builds that from its commit.

use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
};

use redb::{Database, ReadableTable as _, TableDefinition};
use serde_json::{Value, json};

use crate::fixture::{Cell, Task};

/// With enough CPU for its health checks, also on a busy machine and during an `exec`.
fn job(cell: &Cell, name: &str, count: u32) -> String {
    let text = fs::read_to_string(cell.web_job(name, count)).unwrap().replace("50m", "500m");
    cell.file(&format!("{name}.toml"), &format!("band = \"production\"\n{text}"))
}

/// Replaces a host's binary and restarts its agent, as a package does.
fn install(cell: &Cell, host: &str, binary: &Path) {
    cell.install_covey(host, binary).unwrap();
    cell.kill_agent(host).unwrap();
    cell.start_agent(host).unwrap();
    cell.wait_all_alive(&cell.hosts().unwrap()).unwrap();
}

/// Uses the verbs of the previous release that leave the nodes and the job `web` as they are, with the command line `cli`.
fn use_verbs(cell: &Cell, host: &str, cli: &Path) {
    let (file, scratch) = (job(cell, "probe", 1), tempfile::tempdir().unwrap());
    let script = r#"
        covey() { timeout 90 "$CLI" "$@" > out 2>&1 || { echo "covey $*: $(cat out)" >&2; failed=1; }; }
        covey run "$JOB" --wait --timeout 80s
        for read in nodes jobs "job web" tasks "task web/0" "why web" events usage "top -n 1" advise cell grant \
            "image ls" "volume ls" "logs web/0" "logs web/1" "logs web/2"; do
            covey $read; covey $read --json
        done
        "$CLI" doctor --json > out || true; grep -q '"missing":\[\]' out
        for index in 0 1 2; do "$CLI" exec web/$index -- /hello --what 2>&1 | grep -q "unknown argument"; done
        covey cp web/0:/etc/hosts hosts; covey cp hosts probe/0:/copy
        covey label h2 a=b; covey label h2 a-; covey undrain h2; covey cell set lost-after=60s
        covey scale probe 2; covey restart probe; covey stop probe
        token=$("$CLI" token --role admin --name "ops$$")
        export XDG_CONFIG_HOME=$PWD
        covey login --node h1:7411 --token "$token"; covey context ls; covey tasks; covey label h1 a-
        test -z "$failed""#;
    let mut shell = cell.exec(host, "/bin/sh").unwrap();
    shell
        .args(["-ec", &format!("cd {}; {script}", scratch.path().display())])
        .env("CLI", cli)
        .env("JOB", file);
    let output = shell.output().unwrap();
    assert!(
        output.status.success(),
        "{} on {host}: {}",
        cli.display(),
        String::from_utf8_lossy(&output.stderr)
    );
}

fn assert_untouched(cell: &Cell, before: &BTreeMap<u64, Task>) {
    let all = cell.hosts().unwrap();
    for host in &all {
        assert_eq!(&cell.wait_running(host, "web", 3, &all), before, "as {host} lists them");
    }
    assert!(before.values().all(|task| cell.containers(&task.node).contains(&task.pid)));
}

/// Ends the agent of h1, and changes the record of its only task. Returns the record as it was.
fn change_record(cell: &Cell, change: impl Fn(&mut Value)) -> Value {
    let (copy, stored) = (cell.file("agent.redb", ""), cell.dir("h1").join("data/agent.redb"));
    cell.kill_agent("h1").unwrap();
    cell.run_script("h1", &format!("cp {} {copy}", stored.display()));
    let database = Database::open(&copy).unwrap();
    let write = database.begin_write().unwrap();
    let mut tasks = write.open_table(TableDefinition::<&str, &[u8]>::new("tasks")).unwrap();
    let read = |(key, bytes): (redb::AccessGuard<'_, &str>, redb::AccessGuard<'_, &[u8]>)| {
        (key.value().to_owned(), serde_json::from_slice::<Value>(bytes.value()).unwrap())
    };
    let (key, was) = tasks.first().unwrap().map(read).unwrap();
    let mut record = was.clone();
    change(&mut record);
    tasks.insert(&*key, record.to_string().as_bytes()).unwrap();
    drop(tasks);
    write.commit().unwrap();
    drop(database);
    cell.run_script("h1", &format!("cp {copy} {}", stored.display()));
    was
}

#[test]
#[ignore = "needs the binary of the previous release in COVEY_PREVIOUS"]
fn unknown_fields_pass_through_the_previous_release_and_this_version() {
    let (old, new) = (PathBuf::from(env::var("COVEY_PREVIOUS").unwrap()), test_vms::binary::covey().unwrap());
    let (cell, later) = (Cell::with_binary("later", 1, &old), json!({"deep": [1]}));
    let all = cell.hosts().unwrap();
    install(&cell, "h1", &new);
    cell.run("h1", &job(&cell, "web", 1));
    // The previous release does not know through which node a version was submitted.
    let submitted_on = || cell.json("h1", &["history", "web"]).unwrap()["items"][0]["node"].take();
    assert_eq!(submitted_on(), "h1");
    let plant =
        |record: &mut Value| (record["later"], record["spec"]["later"]) = (later.clone(), later.clone());
    let mut before = change_record(&cell, plant);
    for binary in [&old, &new] {
        cell.install_covey("h1", binary).unwrap();
        cell.start_agent("h1").unwrap();
        // The agent writes the record again, and the ledger.
        let pid = cell.wait_running("h1", "web", 1, &all)[&0].pid;
        cell.covey("h1", &["restart", "web/0"]).unwrap();
        cell.wait("the task has restarted", || {
            let now = cell.wait_running("h1", "web", 1, &all)[&0].pid;
            if now == pid { Err(format!("{pid} runs")) } else { Ok(()) }
        });
        let record = change_record(&cell, plant);
        assert!(record["run"].as_u64() > before["run"].as_u64() && record["later"] == later, "{record}");
        // 0.1.0 does not keep those of the specification.
        assert!(*binary == old || record["spec"]["later"] == later, "{record}");
        before = record;
    }
    cell.start_agent("h1").unwrap();
    cell.wait_running("h1", "web", 1, &all);
    assert_eq!(submitted_on(), "h1");
}

#[test]
#[ignore = "needs the binary of the previous release in COVEY_PREVIOUS"]
fn the_previous_release_and_this_version_work_together_both_ways() {
    let (old, new) = (PathBuf::from(env::var("COVEY_PREVIOUS").unwrap()), test_vms::binary::covey().unwrap());
    let cell = Cell::with_binary("previous", 3, &old);
    let all = cell.hosts().unwrap();
    cell.covey("h1", &["cell", "set", "lost-after=60s"]).unwrap();
    cell.run("h1", &job(&cell, "web", 3));
    let before = cell.wait_running("h1", "web", 3, &all);
    let level = |host: &str| cell.json(host, &["upgrade", "--status"]).unwrap()["ledger_level"].clone();
    use_verbs(&cell, "h2", &new);

    // An old placer with a new node.
    let placer = cell.placer("h1");
    let others = cell.others(&[&placer]);
    install(&cell, &others[0], &new);
    use_verbs(&cell, &others[0], &old);
    use_verbs(&cell, &others[0], &new);
    for args in [&["upgrade"][..], &["upgrade", "--finish"]] {
        let refused = cell.refused(&others[0], args);
        assert!(refused.contains("covey 0.1.0 has no `covey upgrade`"), "{refused}");
    }
    assert_untouched(&cell, &before);

    // All are new, and the level stays.
    install(&cell, &others[1], &new);
    install(&cell, &placer, &new);
    use_verbs(&cell, "h1", &old);
    assert!(cell.run_script("h1", "covey doctor || true").contains("covey upgrade --finish"));
    let refused = cell.refused("h1", &["run", &cell.web_job("new", 1), "--set", "max_unavailable=1"]);
    assert!(refused.contains("covey upgrade --finish"), "{refused}");
    let refused = cell.refused("h1", &["upgrade", old.to_str().unwrap()]);
    assert!(refused.contains("Only a package installs covey 0.1.0"), "{refused}");
    assert_eq!(level("h1"), 1);
    cell.run("h1", &job(&cell, "late", 3));
    let late = cell.wait_running("h1", "late", 3, &all);

    // A new placer with old nodes; then all are old again, also under containers that the new version has started.
    let placer = cell.placer("h1");
    let others = cell.others(&[&placer]);
    others.iter().for_each(|host| install(&cell, host, &old));
    use_verbs(&cell, &others[0], &old);
    use_verbs(&cell, &placer, &new);
    assert!(cell.refused(&placer, &["upgrade", "--finish"]).contains(&others[0]));
    install(&cell, &placer, &old);
    use_verbs(&cell, &placer, &old);
    assert_untouched(&cell, &before);
    assert_eq!(cell.wait_running("h1", "late", 3, &all), late);

    // After --finish there is no way back.
    all.iter().for_each(|host| install(&cell, host, &new));
    let finished = cell.wait("the last new agent has reported to the placer", || {
        cell.json("h1", &["upgrade", "--finish"]).map_err(|why| why.to_string())
    });
    assert_eq!(finished["changed"], true);
    cell.run("h1", &cell.band_job("new", "batch", "[update]\nwatch = \"1s\""));
    use_verbs(&cell, "h3", &old);
    cell.wait("h2 has noted the level", || {
        let format = cell.run_script("h2", &format!("cat {}/data/format", cell.dir("h2").display()));
        if format.contains("ledger_level") { Ok(()) } else { Err(format) }
    });
    cell.install_covey("h2", &old).unwrap();
    cell.kill_agent("h2").unwrap();
    let refused = cell.start_agent("h2").unwrap_err().to_string();
    assert!(refused.contains("so a downgrade is not possible"), "{refused}");
    cell.install_covey("h2", &new).unwrap();
    cell.start_agent("h2").unwrap();
    assert_untouched(&cell, &before);
}
