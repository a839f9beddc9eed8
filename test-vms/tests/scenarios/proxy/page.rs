//! The web page and the HTTP API at a domain, with a real Caddy.

use std::{io::BufRead as _, time::Duration};

use test_vms::{
    https::{Client, request},
    programs::domains::{address, load_caddy},
    steady_load::enter_network,
};

use crate::scenarios::fixture::Cell;

const NAME: &str = "covey.test";

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_proxy_serves_the_page_to_users_with_a_key_also_after_a_restart_of_the_agent() {
    let cell = Cell::new("page-domain", 1);
    load_caddy(&cell).unwrap();
    cell.covey("h1", &["label", "h1", "public=true"]).unwrap();
    enter_network(cell.agent_pid("h1").unwrap().unwrap()).unwrap();
    let https = address(&cell, "h1", 443).unwrap();

    let said = cell.covey("h1", &["ui", "--domain", NAME]).unwrap();
    assert!(said.contains("the page is served at https://covey.test"), "{said}");
    let client = Client::trusting(&cell.covey("h1", &["cell", "ca"]).unwrap()).unwrap();
    assert!(client.get(https, NAME, "/").unwrap().head.contains("content-security-policy"));

    let token = cell.covey("h1", &["cell", "token", "--role", "api", "--name", "ci"]).unwrap();
    let key = format!("Authorization: Bearer {}\r\n", token.trim());
    let connect = || client.connect(https, NAME, Duration::from_secs(10)).unwrap();
    // One connection to the proxy, on which a request must not inherit the rights of an earlier one.
    let mut shared = connect();
    let mut status = |what: &str, headers: &str| request(&mut shared, what, NAME, headers).unwrap().status;
    assert_eq!(status("GET /v1/jobs", &key), 200);
    assert_eq!(status("GET /v1/jobs", ""), 401);
    assert_eq!(status("GET /v1/jobs", &format!("{key}Sec-Fetch-Site: same-site\r\n")), 403);
    assert_eq!(status("GET /metrics", &key), 404);

    let mut events = connect();
    assert_eq!(request(&mut events, "GET /v1/stream?of=/v1/domains", NAME, &key).unwrap().status, 200);
    let first = events.lines().map(Result::unwrap).find(|line| line.starts_with("data:")).unwrap();
    assert!(first.contains("https://covey.test"), "{first}");

    cell.kill_agent("h1").unwrap();
    cell.start_agent("h1").unwrap();
    cell.wait("the new agent serves the page", || {
        match request(&mut connect(), "GET /v1/jobs", NAME, &key) {
            Ok(response) if response.status == 200 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });

    cell.wait("the domain ends", || {
        cell.covey("h1", &["ui", "--domain", "off"]).map_err(|why| why.to_string())
    });
    cell.wait("the proxy stops", || match client.get(https, NAME, "/") {
        Ok(response) => Err(format!("{response:?}")),
        Err(_) => Ok(()),
    });
}
