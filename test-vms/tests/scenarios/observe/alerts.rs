use std::process::Stdio;

use serde_json::Value;
use test_vms::{
    debian::{PackageSet, with_dependencies},
    programs::webhook::Webhook,
};

use crate::scenarios::fixture::Cell;

/// `old` holds in each copy of the task, `full` only in one that was told to take memory.
const RULES: &str = r#"metrics = { http = "/vars", port = "http", interval = "1s" }
[[alert]]
name = "old"
metric = "hello_uptime_seconds"
above = 0
for = "0s"
[[alert]]
name = "full"
metric = "hello_kept_bytes"
above = 0
for = "1s"
"#;
const ALERTMANAGER: &str = "prometheus-alertmanager";

/// The placer's host, which also has the task, loses power. Then the cell loses its majority, and gets it back.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn alerts_outlive_the_placer_and_are_resolved_by_the_next() {
    let set = PackageSet::get("alertmanager-1", &[(ALERTMANAGER, "--version")], &|| {
        with_dependencies(ALERTMANAGER)
    });
    let root = set.unwrap().root;
    let cell = Cell::new("alerts", 3);
    let placer = cell.placer("h1");
    let [safe, other] = &cell.others(&[&placer])[..] else { panic!("there are three hosts") };
    let hook = Webhook::start(&cell, safe).unwrap();
    let config = cell.file("alertmanager.yml", "route: { receiver: none }\nreceivers: [{ name: none }]\n");
    // Alertmanager reads its templates from `/usr/share`.
    let script = format!(r#"mount --bind "$0/usr/share" /usr/share; exec "$0/usr/bin/{ALERTMANAGER}" "$@""#);
    let mut alertmanager = cell.exec(safe, "unshare").unwrap();
    alertmanager.args(["--mount", "sh", "-ec", &script]).arg(root).arg("--log.level=warn");
    alertmanager.args([
        "--config.file",
        &config,
        "--storage.path",
        &format!("{config}.data"),
        "--cluster.listen-address=",
    ]);
    let mut alertmanager = alertmanager.stdin(Stdio::null()).spawn().unwrap();
    let managed = |rule: &str, wanted: &[&Value]| {
        cell.wait(&format!("Alertmanager has {wanted:?} of {rule}"), || {
            let text =
                cell.run_script(safe, "curl -s --noproxy '*' http://127.0.0.1:9093/api/v2/alerts || true");
            let all: Vec<Value> = serde_json::from_str(&text).map_err(|_| text.clone())?;
            let own = all.iter().filter(|it| it["labels"]["alertname"] == rule).map(|it| &it["labels"]["id"]);
            if own.eq(wanted.iter().copied()) { Ok(()) } else { Err(text) }
        });
    };
    let got =
        |rule: &str, status: &str| cell.wait(&format!("{rule} is {status}"), || hook.find(rule, status)).1;
    let at = hook.at;
    let ip = hook.at.ip();
    let receivers = format!(
        "receiver = [{{ name = 'hook', webhook = 'http://{at}/' }}, {{ name = 'am', alertmanager = 'http://{ip}:9093' }}]"
    );
    cell.covey(safe, &["alert", "set", &cell.file("receivers.toml", &receivers)]).unwrap();
    let job = std::fs::read_to_string(cell.band_job("web", "batch", RULES)).unwrap();
    cell.run(safe, &cell.file("web.toml", &format!("prefer = ['node={placer}']\n{job}")));
    let task = cell.wait_listening(safe, "web", 1, std::slice::from_ref(&placer)).remove(&0).unwrap();
    let old = got("old", "firing");
    cell.http_get(&task, "/alloc?mib=1");
    let full = got("full", "firing");
    managed("full", &[&full["id"]]);
    assert_eq!(
        cell.json(safe, &["metrics", "web/0", "hello_kept_bytes"]).unwrap()["items"][0]["value"],
        1_048_576.0
    );

    cell.crash(&placer).unwrap();
    let resolved = got("full", "resolved");
    assert_eq!((&resolved["id"], &resolved["since"]), (&full["id"], &full["since"]));
    let gone = got("node-gone", "firing");
    assert_eq!(gone["node"], *placer);
    managed("full", &[]);

    cell.crash(other).unwrap();
    let alone = got("no-placer", "firing");
    managed("no-placer", &[&alone["id"]]);
    [other, &placer].into_iter().for_each(|host| cell.boot(host, None).unwrap());
    assert_eq!(got("no-placer", "resolved")["id"], alone["id"]);
    cell.wait("the first node is back", || {
        let all = hook.messages("node-gone");
        let is_back = all.iter().any(|(_, it)| it["id"] == gone["id"] && it["status"] == "resolved");
        if is_back { Ok(()) } else { Err(format!("{all:?}")) }
    });
    // Its condition held all the time, in changing copies.
    assert!(hook.messages("old").iter().all(|(_, it)| it["id"] == old["id"]));
    managed("old", &[&old["id"]]);
    alertmanager.kill().unwrap();
    alertmanager.wait().unwrap();
}
