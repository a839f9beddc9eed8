//! A cell with the maximum number of domains, and a configuration that Caddy rejects.

use std::fs;

use test_vms::{
    https::Client,
    programs::domains::{address, load_caddy},
    steady_load::enter_network,
};

use crate::scenarios::fixture::Cell;

const ROUTES_PER_JOB: usize = 16;
const OUTDATED: &str = "the domain proxy has not loaded its new configuration";

/// The placer reads the configuration from its memory, and the other node fetches it in parts.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_thousand_domains_answer_on_all_public_nodes() {
    let cell = public_cell("thousand", 2);
    let names: Vec<String> = (0..1_000).map(|n| format!("site{n:03}.internal")).collect();
    for (number, own) in names.chunks(ROUTES_PER_JOB).enumerate() {
        cell.submit("h1", &job(&cell, &format!("web{number}"), own));
    }
    let one_more = job(&cell, "more", &["more.internal".to_owned()]);
    let refusal = cell.refused("h1", &["run", &one_more]);
    assert!(refusal.contains("there is no room for more.internal"), "{refusal}");

    let client = client_of(&cell);
    for name in &names {
        wait_served(&cell, &client, "h1", name);
        wait_served(&cell, &client, "h2", name);
    }
    let secrets = cell.json("h1", &["secret", "ls"]).unwrap();
    let stored =
        secrets["items"].as_array().unwrap().iter().find(|it| it["name"] == "covey-proxy.json").unwrap();
    assert!(stored["bytes"].as_u64().unwrap() < 16 << 10, "{stored}");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_rejected_configuration_is_a_problem_and_the_old_one_stays() {
    let cell = public_cell("rejected", 1);
    cell.submit("h1", &job(&cell, "old", &["old.internal".to_owned()]));
    let client = client_of(&cell);
    wait_served(&cell, &client, "h1", "old.internal");

    let bad = cell.file("bad.json", r#"{"admin": {"listen": "unix//tmp/admin.sock"}, "unknown": 1}"#);
    cell.wait("the doctor reports the configuration", || {
        // The placer may repair the secret at any time, so each attempt sets it again.
        let mut set = cell.exec("h1", "covey").unwrap();
        set.args(["secret", "set", "covey-proxy.json"]).stdin(fs::File::open(&bad).unwrap());
        let output = set.output().unwrap();
        let found = findings(&cell);
        if found.contains(OUTDATED) { Ok(()) } else { Err(format!("{output:?} {found}")) }
    });
    wait_served(&cell, &client, "h1", "old.internal");

    cell.submit("h1", &job(&cell, "new", &["new.internal".to_owned()]));
    wait_served(&cell, &client, "h1", "new.internal");
    cell.wait("the problem has ended", || {
        let found = findings(&cell);
        if found.contains(OUTDATED) { Err(found) } else { Ok(()) }
    });
}

fn public_cell(story: &str, hosts: u32) -> Cell {
    let cell = Cell::new(story, hosts);
    load_caddy(&cell).unwrap();
    for host in cell.others(&[]) {
        cell.covey("h1", &["label", &host, "public=true"]).unwrap();
    }
    enter_network(cell.agent_pid("h1").unwrap().unwrap()).unwrap();
    cell
}

/// Writes the file of a small web server. Names below `.internal` get their certificates from the cell.
fn job(cell: &Cell, name: &str, domains: &[String]) -> String {
    let text = format!(
        r#"name = "{name}"
domain = {domains:?}
[task]
image = "hello:1"
command = ["/hello", "--listen", ":${{PORT_http}}"]
cpu = "10m"
memory = "16MiB"
ports = ["http"]
"#
    );
    cell.file(&format!("{name}.toml"), &text)
}

fn client_of(cell: &Cell) -> Client {
    let root =
        cell.wait("the root exists", || cell.covey("h1", &["cell", "ca"]).map_err(|why| why.to_string()));
    Client::trusting(&root).unwrap()
}

fn wait_served(cell: &Cell, client: &Client, host: &str, name: &str) {
    let at = address(cell, host, 443).unwrap();
    cell.wait(&format!("{name} answers on {host}"), || match client.get(at, name, "/healthz") {
        Ok(response) if response.status == 200 => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

fn findings(cell: &Cell) -> String {
    let output = cell.exec("h1", "covey").unwrap().args(["doctor", "--json"]).output().unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned()
}
