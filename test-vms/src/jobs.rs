//! Job files that both scenarios and benchmarks run, and the fields of tasks that both read.

use std::net::{Ipv4Addr, SocketAddr};

use serde_json::Value;

use crate::{Error, Result};

/// The task keys for the limits that the benchmarks also give to the containers of Docker and crun.
pub const SMALL_LIMITS: &str = "cpu = '100m'\nmemory = '128MiB'\n";

/// A job with one web server and automatic resources. Further keys of the task can be appended.
///
/// With `tick_ms`, the server logs a numbered line at that interval.
pub fn server_job(name: &str, tick_ms: Option<u32>) -> String {
    let tick = tick_ms.map(|ms| format!(", '--tick', '{ms}'")).unwrap_or_default();
    format!(
        "name = '{name}'\n[task]\nimage = 'hello:1'\nsettle = '0s'\nports = ['http']\n\
         command = ['/hello', '--listen', ':${{PORT_http}}'{tick}]\n"
    )
}

/// A job with `count` silent web servers that are small enough for hundreds to fit on a node.
pub fn idle_job(name: &str, count: usize) -> String {
    format!("count = {count}\n{}cpu = '3m'\nmemory = '16MiB'\n", server_job(name, None))
}

/// Where a program on a task's node reaches the task's port `name`.
///
/// # Errors
/// Fails if the task has no such port.
pub fn port_address(task: &Value, name: &str) -> Result<SocketAddr> {
    let port = task["ports"][name].as_u64().and_then(|port| u16::try_from(port).ok());
    let port = port.ok_or_else(|| Error::Missing(format!("the task has no port `{name}`: {task}")))?;
    let address = match task["address"].as_str() {
        Some(address) => address.parse::<Ipv4Addr>().map_err(Error::context("parse the task's address"))?,
        // The task uses its node's network.
        None => Ipv4Addr::LOCALHOST,
    };
    Ok(SocketAddr::from((address, port)))
}

/// Where a program on a task's node reaches the task's port `http`.
///
/// # Errors
/// Fails if the task has no such port.
pub fn local_address(task: &Value) -> Result<SocketAddr> {
    port_address(task, "http")
}

/// The items of a list that `covey` has printed as JSON.
pub fn items(mut list: Value) -> Vec<Value> {
    match list["items"].take() {
        Value::Array(items) => items,
        _ => Vec::new(),
    }
}
