//! `covey report sql` and `covey report export` with a real agent. The scenario `sql` has five nodes and a reference. Needs root.

use std::{fs, path::Path, process::Stdio};

use serde_json::{Value, json};

use super::simulate;
use crate::{
    access::{User, cell, done, until},
    support::{self, node::Node},
};

const ENDLESS: &str = "with recursive n(i) as (select 1 union all select i + 1 from n)";

/// The children of a process that run a statement.
fn statements(agent: u32) -> Vec<String> {
    let status = |process: fs::DirEntry| {
        fs::read(process.path().join("cmdline")).ok().filter(|line| line.ends_with(b"evaluate-sql\0"))?;
        fs::read_to_string(process.path().join("status"))
            .ok()
            .filter(|it| it.contains(&format!("PPid:\t{agent}\n")))
    };
    fs::read_dir("/proc").unwrap().flatten().filter_map(status).collect()
}

#[testing::needs(root, tools)]
#[test]
fn bad_statements_end_with_a_reason_and_leave_the_agent_working() {
    let node = Node::start("cpu=1");
    let error =
        |sql: &str, timeout: &str| node.json(&["sql", "--json", "--timeout", timeout, sql])["error"].clone();
    for number in 0..9 {
        node.run_job(&format!("name = 'j{number}'\ncount = 0\ntask = {{ image = 'hello:1' }}"));
    }
    let join = |times: usize| format!("select count(*) from {}", vec!["events"; times].join(", "));
    for (sql, timeout, code, part) in [
        ("drop table events".into(), "1m", "invalid", "not read-only"),
        ("attach '/etc/passwd' as a".into(), "1m", "invalid", "not read-only"),
        ("select nope from usage".into(), "1m", "invalid", "no such column: nope"),
        ("select 1".into(), "11m", "invalid", "600 s"),
        (format!("{ENDLESS} select count(*) from n"), "300ms", "timeout", "0.3 s"),
        (join(10), "500ms", "timeout", "0.5 s"),
        (join(20), "1m", "too_large", "12 tables"),
        (
            format!("{ENDLESS} select zeroblob(400000) || i from n order by 1"),
            "1m",
            "too_large",
            "MiB of memory",
        ),
        (format!("select {}", ["zeroblob(500000)"; 5].join(", ")), "1m", "too_large", "a row"),
    ] {
        let error = error(&sql, timeout);
        assert!(error["code"] == code && error["message"].as_str().unwrap().contains(part), "{sql}: {error}");
    }
    let many = node.json(&["sql", "--json", "--timeout", "1m", &format!("{ENDLESS} select i from n")]);
    assert_eq!((&many["truncated"], &many["items"][9_999]), (&json!(true), &json!({"i": 10_000})));
    until("all statements have ended", || statements(node.agent.id()).is_empty());

    let endless = ["sql", "--timeout", "10m", &format!("{ENDLESS} select count(*) from n")];
    let mut client = support::command(node.dir.path(), &endless).stdout(Stdio::null()).spawn().unwrap();
    until("it runs as nobody", || {
        statements(node.agent.id()).iter().any(|it| it.contains("Uid:\t65534\t65534"))
    });
    node.run_job("name = 'meanwhile'\ncount = 0\ntask = { image = 'hello:1' }");
    client.kill().unwrap();
    client.wait().unwrap();
    until("it ends with its client", || statements(node.agent.id()).is_empty());

    let long = "select 7 as n, printf('%.200c', 'x') as text, null as \"-\", char(27) as code";
    let shown = done(support::command(node.dir.path(), &["sql", "--timeout", "1m", long]));
    assert!(
        shown.lines().all(|line| line.chars().count() <= 100) && shown.contains("x…  -  \u{fffd}"),
        "{shown}"
    );
}

#[testing::needs(root, tools)]
#[test]
fn a_user_gets_only_the_events_that_he_may_read_also_from_other_nodes() {
    let temp = tempfile::tempdir().unwrap();
    let (nodes, addresses) = cell(temp.path(), &["n1", "n2"]);
    let root = |args: &[&str]| done(nodes[0].command(args));
    let ann = User::login(
        temp.path().join("ann"),
        &addresses[0],
        &root(&["token", "--role", "user", "--name", "ann"]),
    );
    let file = temp.path().join("job.toml").display().to_string();
    fs::write(&file, "name = 'idle'\ncount = 0\ntask = { image = 'hello:1' }").unwrap();
    root(&["run", &file]);
    done(ann.command(&["run", &file]));
    let sql = "select current_user(), group_concat(distinct owner order by owner) from events where kind = 'submitted'";
    let rows = |address: &str| {
        done(ann.command(&["export", sql, "--node", address])).lines().last().unwrap().to_owned()
    };
    assert!(root(&["export", sql]).ends_with("root,\"ann,root\""));
    addresses.iter().for_each(|address| assert_eq!(rows(address), "ann,ann"));
    root(&["grant", "ann", "read.jobs"]);
    assert_eq!(rows(&addresses[0]), "ann,\"ann,root\"");
}

#[testing::needs(root, tools)]
#[test]
fn what_really_ran_is_summed_and_replays_in_both_simulations() {
    let node = Node::start("cpu=2,memory=1GiB");
    let rows = |sql: &str| node.json(&["sql", "--json", "--timeout", "1m", sql])["items"].clone();
    node.run_job(
        "name = 'web'\ncount = 3\npriority = 120\n[task]\nimage = 'hello:1'\ncpu = '250m'\nmemory = '32MiB'\nports = ['http']\n\
         command = ['/hello', '--listen', ':${PORT_http}']\nsettle = '0s'",
    );
    assert!(node.covey(&["restart", "web/1"]).status.success());
    let slot = "select strftime('%FT%TZ', time_s + value * 10, 'unixepoch') as at from usage, json_each('[0,1,2,3,4,5]')
        where slots >> value & 1 and 'node_described' in (select kind from events) group by 1 having count(*) = 3";
    let mut at = Value::Null;
    until("all tasks are measured", || {
        at = rows(slot)[0]["at"].clone();
        at.is_string()
    });
    let restarts = node.json(&["sql", "--json", "--timeout", "1m", "--example", "restarts"]);
    assert_eq!(restarts["items"], json!([{"image": "hello:1", "restarts": 1, "jobs": 1}]));
    let sums = "select distinct owner, band, round(cpu_limit_hours / task_hours, 3) as cores from daily";
    assert_eq!(rows(sums), json!([{"owner": "root", "band": "batch", "cores": 0.25}]));

    let path = |name: &str| node.dir.path().join(name).display().to_string();
    let written = node.json(&["export", "cell", "--json", "--at", at.as_str().unwrap(), "-o", &path("then")]);
    assert_eq!((&written["nodes"], &written["tasks"]), (&json!(1), &json!(3)), "{written}");
    let [nodes, tasks] = ["then/nodes.csv", "then/tasks.csv"].map(path);
    assert!(fs::read_to_string(&nodes).unwrap().contains(",2000,1024,"));
    assert!(fs::read_to_string(&tasks).unwrap().contains("root/web/2,250,32,batch,120\n"));
    assert_eq!(simulate(&["placement", "--nodes", &nodes, "--tasks", &tasks])["placed"], 3);
    let written = node.json(&["export", "trace", "--json", "-o", &path("trace.csv")]);
    let replayed = simulate(&["overcommit", "--trace", &path("trace.csv")]);
    assert!(
        replayed["rows"] == written["rows"] && written["rows"].as_u64() >= Some(3),
        "{written} {replayed}"
    );

    let refused = node.json(&["export", "cell", "--json", "--at", "3d", "-o", &path("early")]);
    assert!(refused["error"]["code"] == "not_found" && !Path::new(&path("early")).exists(), "{refused}");
    assert_eq!(node.covey(&["export", "usag"]).status.code(), Some(2));
}
