use std::{fs, process::Command};

use serde_json::{Value, json};
use test_vms::{
    image::{ImageBuilder, ImageLayout},
    programs::{domains::address, packages::owned_dir, servers::prometheus_layer},
};

use crate::scenarios::fixture::{Cell, stdout_of};

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/metrics");

/// Only the program and its libraries: the whole package would take a minute to reach both nodes.
fn image() -> ImageLayout {
    let root = tempfile::tempdir().unwrap();
    let copy = r#"cd "$1"; chmod 755 .; install -D "$0" bin/prometheus; cp -L --parents $(ldd "$0" | grep -o '/[^ ]*') ."#;
    stdout_of(
        Command::new("sh")
            .args(["-ec", copy])
            .arg(prometheus_layer().join("usr/bin/prometheus"))
            .arg(root.path()),
    );
    owned_dir(root.path(), "/prometheus", 65534);
    ImageBuilder::new("prom/prometheus", json!({"User": "65534:65534"})).dir(root.path()).finish()
}

/// The example with a real Prometheus. Debian has no Grafana, so the queries of its dashboard are sent by the test.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn prometheus_finds_agents_and_tasks_and_answers_each_query_of_the_dashboard() {
    let image = image();
    let cell = Cell::with_config("metrics", 2, "[http]\nlisten = '0.0.0.0:7412'\n");
    let made = cell.json("h1", &["token", "--metrics"]).unwrap();
    let token = made["token"].as_str().unwrap();
    cell.run_script("h1", &format!("echo {token} | covey secret set metrics-token"));
    cell.covey("h1", &["image", "load", &image.path().display().to_string(), "--name", &image.name]).unwrap();
    let keys = "metrics = { http = '/vars?series=3', port = 'http' }";
    // Prometheus must also reach the tasks of other owners.
    cell.covey("h1", &["run", &cell.band_job("web", "batch", keys), "--owner", "ann", "--wait"]).unwrap();
    cell.run("h1", &cell.band_job("plain", "free", ""));
    cell.run("h1", &format!("{EXAMPLE}/prometheus.toml"));
    let task = cell.wait_running("h1", "prometheus", 1, &cell.hosts().unwrap()).remove(&0).unwrap();
    let query = |text: &str, count: Option<usize>| {
        cell.wait(text, || {
            let mut curl = cell.exec(&task.node, "curl").unwrap();
            curl.args(["-s", "--noproxy", "*", "--data-urlencode", &format!("query={text}")]);
            let said = stdout_of(curl.arg(format!("http://{}/api/v1/query", task.http())));
            let found = serde_json::from_str::<Value>(&said).unwrap()["data"]["result"]
                .as_array()
                .map_or(0, Vec::len);
            if count.map_or(found > 0, |count| found == count) { Ok(()) } else { Err(said) }
        });
    };
    query("up{job='covey',instance=~'h1|h2'} == 1", Some(2));
    query("up{job='tasks'} == 1", Some(2));
    query("hello_sample2_total{owner='ann',job_name='web',index='0',instance='ann/web/0'}", Some(1));
    let dashboard: Value =
        serde_json::from_slice(&fs::read(format!("{EXAMPLE}/dashboard.json")).unwrap()).unwrap();
    for target in
        dashboard["panels"].as_array().unwrap().iter().flat_map(|it| it["targets"].as_array().unwrap())
    {
        query(target["expr"].as_str().unwrap(), None);
    }
    assert!(
        cell.refused("h1", &["run", &format!("{EXAMPLE}/grafana.toml"), "--socket", "none"])
            .contains("no agent")
    );

    let get = |host: &str, path: &str, token: &str| {
        let at = address(&cell, host, 7412).unwrap();
        let curl = "curl -sk --noproxy '*' -w '# %{http_code}\\n'";
        cell.run_script("h1", &format!("{curl} -H 'Authorization: Bearer {token}' https://{at}{path}"))
    };
    for host in ["h1", "h2"] {
        let page = cell.file("page", &get(host, "/metrics", token));
        let promtool = prometheus_layer().join("usr/bin/promtool");
        stdout_of(Command::new(promtool).args(["check", "metrics"]).stdin(fs::File::open(&page).unwrap()));
        assert!(
            fs::read_to_string(page)
                .unwrap()
                .contains(&format!("covey_cell_has_placer{{node=\"{host}\"}} 1"))
        );
    }
    // The token can do nothing else, and nothing else reads metrics.
    assert!(get("h1", "/v1/jobs", token).ends_with("# 401\n"));
    let node = address(&cell, "h1", 7411).unwrap().to_string();
    let login = cell.refused("h1", &["login", "--node", &node, "--token", token]);
    assert!(login.contains("may only read metrics"), "{login}");
    let for_nodes = cell.create_token("h1", 1).unwrap();
    assert!(
        ["", for_nodes.trim()].iter().all(|other| get("h1", "/metrics/tasks", other).ends_with("# 401\n"))
    );
    let tokens = cell.json("h1", &["token", "ls"]).unwrap();
    let listed = tokens["items"].as_array().unwrap().iter().find(|it| it["role"] == "metrics").unwrap();
    cell.covey("h1", &["token", "rm", listed["id"].as_str().unwrap()]).unwrap();
    cell.wait("the token has ended", || {
        Some(get("h2", "/metrics", token)).filter(|it| !it.ends_with("# 401\n")).map_or(Ok(()), Err)
    });
}
