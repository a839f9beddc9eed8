//! The access log and the request metrics, with a real Caddy on two public nodes.

use std::{
    fs::{self, File},
    time::Duration,
};

use test_vms::{
    https::request,
    process::KillOnDrop,
    programs::domains::{Pebble, address, load_caddy},
    steady_load::enter_network,
};

use crate::scenarios::fixture::Cell;

const NAME: &str = "example.org";
/// Nothing listens on the port `closed`.
const WEB: &str = r#"name = "web"
band = "batch"
domain = ["example.org", "example.org/broken=closed"]
[task]
image = "hello:1"
command = ["/hello", "--listen", ":8080"]
grace = "1s"
ports = ["http=8080", "closed=8081"]
health = { http = "/", port = "http", timeout = "5s" }
"#;
const CREDENTIALS: &str = "Authorization: Bearer hunter2\r\nCookie: a=hunter2\r\nX-Api-Key: hunter2\r\n";
const CURL: &str = "curl -sS --noproxy '*' --unix-socket /run/covey/agent.sock http://localhost";

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn the_requests_of_all_public_nodes_are_logged_and_counted_without_their_secrets() {
    let cell = Cell::new("access-log", 3);
    load_caddy(&cell).unwrap();
    let (_pebble, client) = Pebble::start(&cell, &[(NAME, "h2")]).unwrap();
    enter_network(cell.agent_pid("h1").unwrap().unwrap()).unwrap();
    for host in ["h2", "h3"] {
        cell.covey("h1", &["label", host, "public=true"]).unwrap();
    }
    cell.submit("h1", &cell.file("web.toml", WEB));
    let get = |host: &str, path: &str| -> std::io::Result<u16> {
        let mut stream = client.connect(address(&cell, host, 443).unwrap(), NAME, Duration::from_secs(60))?;
        Ok(request(&mut stream, &format!("GET {path}?token=hunter2"), NAME, CREDENTIALS)?.status)
    };
    for host in ["h2", "h3"] {
        cell.wait("the proxy reaches the task, and the agent counts it", || {
            get(host, "/env").map_err(|error| error.to_string())?;
            let metrics = cell.run_script(host, &format!("{CURL}/metrics"));
            containing(metrics, r#"job_name="web",route="example.org",version="1",code="200"}"#)
        });
    }
    let output = cell.file("followed", "");
    let mut follower = cell.exec("h1", "covey").unwrap();
    follower.args(["logs", "--access", "-f", "web"]).stdout(File::create(&output).unwrap());
    let _follower = KillOnDrop(follower.spawn().unwrap());
    let followed = |text: &str| cell.wait(text, || containing(fs::read_to_string(&output).unwrap(), text));
    followed(" h2 ");
    followed(" h3 ");
    followed("GET example.org/env 200");

    for host in ["h2", "h3", "h2"] {
        assert!(matches!(get(host, "/broken").unwrap(), 502 | 503));
    }
    cell.wait("`covey why` names the route", || {
        containing(
            cell.run_script("h1", "covey why web || true"),
            "3 of the last 3 requests for example.org/broken",
        )
    });
    cell.wait("the page has the errors", || {
        containing(cell.run_script("h1", &format!("{CURL}/v1/jobs/root/web/traffic")), r#""errors":3"#)
    });
    let last = cell.json("h1", &["logs", "--access", "--tail", "1", "web"]).unwrap();
    assert_eq!(last["items"].as_array().unwrap().len(), 1);
    assert_eq!(last["items"][0]["path"], "/broken");
    assert!(!cell.run_script("h1", "covey logs covey-proxy 2>&1").contains("hunter2"));

    cell.kill_agent("h3").unwrap();
    get("h3", "/without-agent").unwrap();
    cell.start_agent("h3").unwrap();
    let all = followed("example.org/without-agent");
    assert_eq!(all.matches("example.org/broken").count(), 3, "{all}");
    assert!(!all.contains("hunter2"), "{all}");
}

fn containing(text: String, part: &str) -> Result<String, String> {
    if text.contains(part) { Ok(text) } else { Err(text) }
}
