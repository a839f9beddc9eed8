//! A task of the free band takes all memory that its node has left, beside a service that uses its whole limit. The
//! agent must evict the task before the kernel's OOM killer acts. The node has the memory of a small machine.

use std::collections::BTreeMap;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use test_vms::Result;
use test_vms::node::{Node, NodeOptions};
use test_vms::wait::within;

use crate::affinity;
use crate::agent_kills::container_ids;
use crate::http_load::HttpRequest;
use crate::oom::OomKills;
use crate::report::{Series, millis, show_at_most, show_check, show_none};
use crate::service::{Service, address, job, running_task, without_overcommit};

const MIB: u64 = 1 << 20;
const NODE_MIB: u64 = 512;
/// The service's limit in MiB, and the part that it allocates.
const SERVICE_LIMIT_MIB: u64 = 256;
const SERVICE_MIB: u64 = 246;
/// The free task's limit in MiB, and the part that it allocates. It stays below its own limit, but the sum with the
/// service and the agent exceeds the node's memory.
const HOG_LIMIT_MIB: u64 = 255;
const HOG_MIB: u64 = 246;
const GOAL: Duration = Duration::from_secs(2);
/// A task that still runs after this time counts as not evicted.
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

pub(crate) fn run(count: usize) -> Result<bool> {
    let node = Node::start_with(NodeOptions { memory: Some(NODE_MIB * MIB), ..without_overcommit() })?;
    let mut service = Service::start(&node, &format!("{SERVICE_LIMIT_MIB}MiB"))?;
    HttpRequest { at: service.request.at, path: format!("/alloc?mib={SERVICE_MIB}") }.send_once()?;
    let before = container_ids(&node, "service")?;
    let alone = service.load(GOAL * 2)?;
    let (mut kills, mut gone, mut causes) =
        (OomKills::since_now(&node)?, Series::new("antagonist gone"), BTreeMap::new());
    let (mut stayed, mut failed, mut p99) = (0, Vec::new(), Series::new("service's p99 during evictions"));
    for _ in 0..count {
        node.run("hog", &job("hog", "free", 1, "500m", &format!("{HOG_LIMIT_MIB}MiB")))?;
        affinity::pin_tasks(&node)?;
        let hog = running_task(&node, "hog")?;
        let request = HttpRequest { at: address(&hog)?, path: format!("/alloc?mib={HOG_MIB}") };
        // No response is expected: the task is evicted first.
        thread::spawn(move || request.send_once());
        let process = format!("/proc/{}", hog["pid"].as_u64().unwrap_or_default());
        let watch = thread::spawn(move || wait_exit(&process));
        let users = service.load(GOAL)?;
        p99.push(users.p99());
        failed.extend(users.failed);
        let task = match watch.join().unwrap_or_default() {
            Some(took) => {
                gone.push(took);
                node.items(&["tasks", "hog"])?.pop().unwrap_or_default()
            }
            None => {
                stayed += 1;
                Value::Null
            }
        };
        *causes.entry(task["exit"]["cause"].as_str().unwrap_or("none").to_owned()).or_insert(0) += 1;
        kills.read_new()?;
        node.stop("hog")?;
    }
    println!(
        "  causes of the ends: {causes:?}; {} killed by the kernel at their own limits",
        kills.at_own_limit
    );
    println!(
        "  the service's p99: {} before, {} during evictions (median), {} at worst",
        millis(alone.p99()),
        millis(p99.median()),
        millis(p99.worst())
    );
    println!("  free task evicted after {} (median)", millis(gone.median()));
    let worst = if stayed > 0 { TIMEOUT } else { gone.worst() };
    Ok(show_at_most("free task evicted, worst", worst.as_secs_f64(), GOAL.as_secs_f64(), "s")
        & show_check("all free tasks were evicted", stayed == 0, &format!("{stayed} of {count} were not"))
        & show_check(
            "the service was not killed or restarted",
            container_ids(&node, "service")? == before,
            "",
        )
        & show_none("no request failed", &failed)
        & show_none("no kernel OOM kill except at a task's own limit", &kills.others))
}

/// Waits until a process has ended; returns how long that took, or `None` after the timeout.
fn wait_exit(process: &str) -> Option<Duration> {
    let begun = Instant::now();
    within(TIMEOUT, POLL_INTERVAL, || !Path::new(process).exists()).then(|| begun.elapsed())
}
