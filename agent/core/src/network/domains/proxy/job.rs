//! The proxy's system job.

use ledger::ROOT;
use model::{ids::JobKey, job::quantity::parse_bytes};
use serde_json::{Value, json};

use super::{
    budget::{TRUSTED_PROXIES_VARIABLE, heap_limit},
    trusted,
};
use crate::network::domains::Domains;

/// The name of the job.
const NAME: &str = model::job::eligibility::PROXY_JOB;
/// The name of the root-owned secret that holds the proxy's configuration.
pub const CONFIGURATION: &str = model::job::eligibility::PROXY_CONFIGURATION;
/// Marks the job as covey's own. Another job of this name is left alone.
const LABEL: &str = "covey";

/// Returns the key of the proxy job.
pub fn key() -> JobKey {
    JobKey { owner: ROOT.into(), name: NAME.into() }
}

/// What to do with the proxy's job.
#[derive(Debug, Clone, PartialEq)]
pub enum Change {
    /// Submit this document.
    Submit(Value),
    /// Stop and delete the job.
    Remove,
}

/// Returns the change that the proxy job needs, if any. The job exists as long as any job has a domain.
///
/// An admin's edits are preserved except for the image and the variables that covey derives. A job that they
/// stopped is not restarted.
pub fn change(domains: &Domains) -> Option<Change> {
    let image = domains.settings.proxy_image();
    match &domains.proxy {
        None if domains.routes.is_empty() => None,
        None => with_settings(job(image), domains).map(Change::Submit),
        Some(record) if record.stored().label(LABEL) != Some("proxy") => None,
        Some(_) if domains.routes.is_empty() => Some(Change::Remove),
        Some(record) if record.stopped => None,
        Some(record) => {
            let current = record.document.value();
            with_settings(current.clone(), domains).filter(|wanted| *wanted != current).map(Change::Submit)
        }
    }
}

/// Sets the image and the derived variables. A changed variable restarts the proxy, and so its node counts all
/// connections against the new budget.
fn with_settings(mut document: Value, domains: &Domains) -> Option<Value> {
    *document.pointer_mut("/task/image")? = domains.settings.proxy_image().into();
    let memory = &document["task"]["memory"];
    let memory_bytes = memory.as_u64().or_else(|| parse_bytes(memory.as_str()?).ok());
    let trusted = Some(trusted::networks(domains).join(",")).filter(|list| !list.is_empty());
    let task = document.get_mut("task")?.as_object_mut()?;
    let env = task.entry("env").or_insert_with(|| json!({})).as_object_mut()?;
    for (name, value) in [("GOMEMLIMIT", memory_bytes.map(heap_limit)), (TRUSTED_PROXIES_VARIABLE, trusted)] {
        match value {
            Some(value) => env.insert(name.to_owned(), value.into()),
            None => env.remove(name),
        };
    }
    Some(document)
}

fn job(image: &str) -> Value {
    let path = format!("/run/secrets/{CONFIGURATION}");
    json!({
        "name": NAME,
        "kind": "system",
        "band": "production",
        "labels": { LABEL: "proxy" },
        "require": ["public=true"],
        "tolerate": ["*"],
        "task": {
            "image": image,
            "command": ["caddy", "run", "--config", path],
            "secrets": [{ "name": CONFIGURATION, "command": ["caddy", "reload", "--config", path] }],
            // Near its heap limit, Go spends much of its CPU time on collecting garbage. A higher maximum would
            // let strangers raise the proxy's request until it displaces the node's tasks.
            "cpu": { "min": "500m", "max": 1 },
            "memory": "512MiB",
            "network": "host",
            "ports": ["health"],
            "health": { "http": "/", "port": "health", "timeout": "5s" },
            // In a user namespace, the proxy could not bind the node's ports 80 and 443. It runs as non-root,
            // with no other capability.
            "privileges": { "host_users": true, "capabilities": ["NET_BIND_SERVICE"] },
            "user": "65532:65532",
            "volumes": [{ "path": "/tmp", "tmpfs": "16MiB" }],
            "env": { "XDG_CONFIG_HOME": "/tmp", "XDG_DATA_HOME": "/tmp" },
        },
    })
}
