//! Scenarios about services whose count follows their load, down to zero. They print the times that they measure.

mod load;
mod sleep;

use std::fs;
use std::io::{self, BufReader};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use test_vms::https::request;
use test_vms::programs::domains::load_caddy;
use test_vms::steady_load::enter_network;

use crate::scenarios::fixture::Cell;
use crate::scenarios::programs::load_recipe;

/// How long a client waits for a connection, and then for the response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// Lets a count fall after 20 seconds instead of 15 minutes.
const AGENT_ENVIRONMENT: &str = "COVEY_TEST_SCALE_WINDOW_MS=20000\n";
/// The task of a stock nginx.
const NGINX: &str = "[task]\nimage = 'nginx:1'\nports = ['http']\nready = { tcp = 'http' }\n";

/// Creates a cell whose services shrink soon after a peak.
fn cell_with_short_window(story: &str, hosts: u32) -> Cell {
    let cell = Cell::with_namespaces(story, hosts);
    let all = cell.hosts().unwrap();
    for host in &all {
        fs::write(cell.dir(host).join("agent.env"), AGENT_ENVIRONMENT).unwrap();
        cell.kill_agent(host).unwrap();
    }
    all.iter().for_each(|host| cell.start_agent(host).unwrap());
    all.iter().for_each(|host| cell.wait_settled(host, &all));
    cell
}

/// Gives a cell the image of nginx, and makes h1 its public node. The calling thread, and each thread that it starts
/// later, connects from h1.
fn with_proxy(cell: Cell) -> Cell {
    load_caddy(&cell).unwrap();
    load_recipe(&cell, "nginx");
    cell.covey("h1", &["label", "h1", "public=true"]).unwrap();
    enter_network(cell.agent_pid("h1").unwrap().unwrap()).unwrap();
    cell
}

/// The line of a job file that serves a job at `JOB.internal`.
fn domain_key(job: &str) -> String {
    format!("domain = [{{ name = '{job}.internal', tls = 'off' }}]")
}

/// Sends one request for `JOB.internal` on a new connection. Any status but 200 is an error.
fn get(server: SocketAddr, job: &str, path: &str) -> io::Result<()> {
    let stream = TcpStream::connect_timeout(&server, CLIENT_TIMEOUT)?;
    stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    let host = format!("{job}.internal");
    let response = request(&mut BufReader::new(stream), &format!("GET {path}"), &host, "")?;
    if response.status == 200 { Ok(()) } else { Err(io::Error::other(response.head)) }
}
