//! Certificates from the cell's site authority and from secrets, and plain HTTP. No ACME server runs.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    net::{SocketAddr, TcpStream},
    process::Stdio,
};

use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use test_vms::{
    https::{Client, request},
    programs::domains::{address, load_caddy},
    steady_load::enter_network,
};

use crate::scenarios::fixture::Cell;

const WILDCARD: &str = r#"{ name = "*.example.org", tls = { secret = "pem" } }"#;

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn domains_work_without_acme_and_a_bad_certificate_is_refused() {
    let cell = Cell::new("certs", 1);
    load_caddy(&cell).unwrap();
    cell.covey("h1", &["label", "h1", "public=true"]).unwrap();
    enter_network(cell.agent_pid("h1").unwrap().unwrap()).unwrap();
    let https = address(&cell, "h1", 443).unwrap();

    let internal = r#"["wiki.internal", "*.apps.test", { name = "nas.lan", tls = "off" }]"#;
    cell.submit("h1", &job(&cell, "wiki", internal));
    let root = site_root(&cell);
    wait_served(&cell, &root, https, "wiki.internal");
    wait_served(&cell, &root, https, "one.apps.test");
    assert_eq!(plain_status(address(&cell, "h1", 80).unwrap(), "nas.lan", "/healthz"), 200);
    assert!(cell.json("h1", &["ps"]).unwrap().to_string().contains("http://nas.lan"));

    let good = self_signed(&["*.example.org", "wiki.internal", "one.apps.test"], 2200);
    let bad = [
        (self_signed(&["*.example.org"], 2001), "expired"),
        (self_signed(&["example.net"], 2200), "another name"),
        (good.split("-----BEGIN PRIVATE").next().unwrap().to_owned(), "private key"),
    ];
    let shop = job(&cell, "shop", WILDCARD);
    for (value, reason) in &bad {
        set_secret(&cell, value).unwrap();
        let previewed = cell.refused("h1", &["diff", &shop]);
        assert!(previewed.contains(*reason), "{previewed}");
        let error = cell.refused("h1", &["run", &shop]);
        assert!(error.contains(*reason) && error.contains("shop.toml:1"), "{error}");
    }
    set_secret(&cell, &good).unwrap();
    cell.submit("h1", &shop);
    wait_served(&cell, &good, https, "a.example.org");
    for (value, reason) in &bad {
        let error = set_secret(&cell, value).unwrap_err().to_string();
        assert!(error.contains(*reason), "{error}");
    }
    // The supplied certificate also lists these names, but they keep their own certificates.
    for name in ["wiki.internal", "one.apps.test"] {
        wait_served(&cell, &root, https, name);
        assert!(Client::trusting(&good).unwrap().get(https, name, "/healthz").is_err());
    }
    let keys = SocketAddr::from(([127, 0, 0, 1], 1019));
    assert_eq!(plain_status(keys, "localhost", "/?server_name=a.example.org"), 404);

    let renewed = self_signed(&["*.example.org"], 2201);
    set_secret(&cell, &renewed).unwrap();
    wait_served(&cell, &renewed, https, "b.example.org");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_localhost_name_has_https_under_covey_dev() {
    // The lab only provides a host with a network of its own, and ends the host's processes if the test fails.
    let cell = Cell::new("certs-dev", 1);
    enter_network(cell.agent_pid("h1").unwrap().unwrap()).unwrap();
    cell.kill_agent("h1").unwrap();
    let mut command = cell.exec("h1", "covey").unwrap();
    let mut dev = command.args(["dev", "--json"]).stdout(Stdio::piped()).spawn().unwrap();
    let ready = BufReader::new(dev.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let ready: serde_json::Value = serde_json::from_str(&ready).unwrap();

    load_caddy(&cell).unwrap();
    cell.submit("h1", &job(&cell, "app", r#""app.localhost""#));
    wait_served(&cell, &site_root(&cell), SocketAddr::from(([127, 0, 0, 1], 443)), "app.localhost");
    cell.run_script("h1", &format!("kill {}", ready["pid"]));
    assert!(dev.wait().unwrap().success());
}

fn site_root(cell: &Cell) -> String {
    cell.wait("the root exists", || cell.covey("h1", &["cell", "ca"]).map_err(|why| why.to_string()))
}

/// Writes a job file whose first line is its `domain`.
fn job(cell: &Cell, name: &str, domain: &str) -> String {
    let rest = fs::read_to_string(cell.web_job(name, 1)).unwrap();
    cell.file(&format!("{name}.toml"), &format!("domain = {domain}\n{rest}"))
}

/// Returns a certificate followed by its key.
fn self_signed(names: &[&str], until_year: i32) -> String {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let mut params = CertificateParams::new(names).unwrap();
    params.not_after = date_time_ymd(until_year, 1, 1);
    let key = KeyPair::generate().unwrap();
    format!("{}{}", params.self_signed(&key).unwrap().pem(), key.serialize_pem())
}

fn set_secret(cell: &Cell, value: &str) -> test_vms::Result<()> {
    let input = fs::File::open(cell.file("secret.pem", value)).unwrap();
    let output =
        cell.exec("h1", "covey").unwrap().args(["secret", "set", "pem"]).stdin(input).output().unwrap();
    if output.status.success() {
        return Ok(());
    }
    Err(test_vms::Error::Missing(String::from_utf8_lossy(&output.stderr).into_owned()))
}

fn wait_served(cell: &Cell, trusted: &str, at: SocketAddr, name: &str) {
    let client = Client::trusting(trusted).unwrap();
    cell.wait(&format!("https://{name} responds"), || match client.get(at, name, "/healthz") {
        Ok(response) if response.status == 200 => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

fn plain_status(at: SocketAddr, name: &str, path: &str) -> u16 {
    let mut stream = BufReader::new(TcpStream::connect(at).unwrap());
    request(&mut stream, &format!("GET {path}"), name, "").unwrap().status
}
