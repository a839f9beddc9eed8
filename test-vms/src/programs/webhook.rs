//! An alert receiver that runs on a lab host.

use std::{
    io::{BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex, PoisonError},
    thread::spawn,
    time::Instant,
};

use serde_json::Value;

use crate::{Error, Result, https::read_head, lab::Lab, programs::domains::address, threads::in_network};

/// A webhook that accepts everything. Its thread ends with the process.
#[derive(Debug)]
pub struct Webhook {
    /// The address on which the webhook listens.
    pub at: SocketAddr,
    got: Arc<Mutex<Vec<(Instant, Value)>>>,
}

impl Webhook {
    /// Listens in the network of a host whose agent runs.
    ///
    /// # Errors
    /// Fails if it cannot enter that network, or listen there.
    pub fn start(lab: &Lab, host: &str) -> Result<Self> {
        let inside = lab.agent_pid(host)?.unwrap_or(0);
        let at = address(lab, host, 9099)?;
        let listener =
            in_network(inside, || TcpListener::bind(at).map_err(Error::context("start a webhook")))?;
        let got = Arc::new(Mutex::new(Vec::new()));
        let all = got.clone();
        spawn(move || {
            for body in listener.incoming().flatten().filter_map(accept) {
                all.lock().unwrap_or_else(PoisonError::into_inner).push((Instant::now(), body));
            }
        });
        Ok(Self { at, got })
    }

    /// The messages of this rule so far, each with the time of its arrival.
    pub fn messages(&self, rule: &str) -> Vec<(Instant, Value)> {
        let got = self.got.lock().unwrap_or_else(PoisonError::into_inner);
        got.iter().filter(|(_, body)| body["rule"] == rule).cloned().collect()
    }

    /// Returns the first message of a rule that has this status.
    ///
    /// # Errors
    /// If there is no such message yet, returns all of the rule's messages as text.
    pub fn find(&self, rule: &str, status: &str) -> std::result::Result<(Instant, Value), String> {
        let all = self.messages(rule);
        all.iter().find(|(_, body)| body["status"] == status).cloned().ok_or_else(|| format!("{all:?}"))
    }
}

fn accept(stream: TcpStream) -> Option<Value> {
    // The sender's host may lose power in the middle of a request.
    stream.set_read_timeout(Some(std::time::Duration::from_secs(2))).ok()?;
    let mut stream = BufReader::new(stream);
    let head = read_head(&mut stream).ok()?;
    let mut body =
        vec![0; head.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok())?];
    stream.read_exact(&mut body).ok()?;
    stream.get_mut().write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").ok()?;
    serde_json::from_slice(&body).ok()
}
