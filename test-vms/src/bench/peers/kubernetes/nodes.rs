//! Simulated nodes. As in KWOK, a node is a Node object whose lease is renewed. It does not watch or start its pods.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use test_vms::threads::in_background;
use test_vms::{Error, Result};

use super::Kubernetes;
use crate::peers::output;

const NODES: &str = "/api/v1/nodes";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
/// The kubelet's default.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// With few nodes on each connection, no lease expires even if a busy API server takes seconds to respond.
const NODES_PER_CONNECTION: usize = 10;

impl Kubernetes {
    /// Calls `act` while `count` nodes are ready.
    pub(crate) fn with_nodes<T>(&self, count: usize, act: impl FnOnce() -> Result<T>) -> Result<T> {
        let names: Vec<String> = (0..count).map(|number| format!("node{number}")).collect();
        let groups = names.chunks(NODES_PER_CONNECTION);
        let spacing = RENEW_INTERVAL / groups.len() as u32;
        let (simulations, result) = in_background(
            groups.enumerate(),
            |(index, group), is_over| {
                // Real nodes do not all renew their leases at the same moment.
                sleep(spacing * index as u32);
                self.simulate(group, is_over)
            },
            || -> Result<T> {
                self.wait_for(NODES, |list| untainted(list) == count)?;
                let value = act()?;
                self.check_no_node_was_lost()?;
                Ok(value)
            },
        );
        simulations.into_iter().collect::<Result<()>>().and(result)
    }

    fn simulate(&self, names: &[String], is_over: &AtomicBool) -> Result<()> {
        let mut connection = self.api.connect()?;
        let mut leases = Vec::new();
        let created = timestamp()?;
        for name in names {
            connection.store(&format!("POST {NODES}"), &node(name))?;
            leases.push(connection.store(&format!("POST {LEASES}"), &lease(name, &created))?);
        }
        while !is_over.load(Ordering::Relaxed) {
            let begun = Instant::now();
            let now = timestamp()?;
            for (name, stored) in names.iter().zip(&mut leases) {
                stored["spec"]["renewTime"] = json!(now);
                *stored = connection.store(&format!("PUT {LEASES}/{name}"), stored)?;
            }
            sleep(RENEW_INTERVAL.saturating_sub(begun.elapsed()));
        }
        Ok(())
    }

    /// A simulated node never reports its status again, so it keeps the reason that an expired lease has given it.
    fn check_no_node_was_lost(&self) -> Result<()> {
        if self.api.get(NODES)?.contains("NodeStatusUnknown") {
            return Err(Error::Missing(
                "the lease of a simulated node has expired: use a smaller count".to_owned(),
            ));
        }
        Ok(())
    }
}

/// A new node has a taint until the controller manager has seen that it is ready.
fn untainted(list: &str) -> usize {
    let list: Value = serde_json::from_str(list).unwrap_or_default();
    list["items"].as_array().into_iter().flatten().filter(|node| node["spec"]["taints"].is_null()).count()
}

fn node(name: &str) -> Value {
    json!({
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
        "status": {
            "capacity": {"cpu": "12", "memory": "48Gi", "pods": "110"},
            "conditions": [{"type": "Ready", "status": "True", "reason": "KubeletReady"}],
        },
    })
}

fn timestamp() -> Result<String> {
    Ok(output(Command::new("date").args(["-u", "+%FT%T.000000Z"]))?.trim().to_owned())
}

/// If the controller manager first sees a lease without `renewTime`, it ignores all renewals.
fn lease(name: &str, now: &str) -> Value {
    json!({
        "metadata": {"name": name},
        "spec": {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": now},
    })
}
