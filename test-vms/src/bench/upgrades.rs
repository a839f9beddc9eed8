//! Repeated upgrades of the agent while its tasks serve requests: no container may be restarted, no request may fail,
//! and no log line may be lost.

use std::time::Duration;

use test_vms::Result;
use test_vms::node::Node;
use test_vms::steady_load::{Connections, Load, SteadyLoad};

use crate::agent_kills::{container_ids, show_logs_whole, wait_all_running};
use crate::many::server_job;
use crate::report::{millis, show_check, show_none};
use crate::service::address;

const REQUESTS_PER_SECOND: u32 = 500;
/// Tasks of each job.
const TASKS: usize = 5;
const JOBS: [(&str, &str); 2] = [("host", "host"), ("own", "private")];
/// The minimum request rate, as a share of the intended one. A lower rate means that the machine is too busy for a
/// valid result.
const MIN_RATE_SHARE: f64 = 0.9;

pub(crate) fn run(count: usize) -> Result<bool> {
    let mut node = Node::start()?;
    node.upgrade(0)?;
    let mut servers = Vec::new();
    let mut before = Vec::new();
    for (name, network) in JOBS {
        let keys = format!("cpu = '100m'\nmemory = '32MiB'\nnetwork = '{network}'\n");
        node.run(name, &format!("count = {TASKS}\n{}{keys}", server_job(name, Some(20))))?;
        for task in node.items(&["tasks", name])? {
            servers.push(address(&task)?);
        }
        before.push((name, container_ids(&node, name)?));
    }
    let start = |connections| {
        let (servers, per_second) = (servers.clone(), REQUESTS_PER_SECOND / 2);
        SteadyLoad::start(&Load { inside: None, servers, per_second, connections })
    };
    let loads = [Connections::New, Connections::Kept].map(start);
    let (mut away, mut longest, mut changed) = (Duration::ZERO, Duration::ZERO, Vec::new());
    for version in 1..=count {
        let took = node.upgrade(version)?;
        longest = longest.max(took);
        away += took;
        for (name, before) in &before {
            let now = wait_all_running(&node, name, before)?;
            let differs = |task: &&String| now.get(*task) != before.get(*task);
            changed.extend(before.keys().filter(differs).map(|task| format!("{name}/{task} at {version}")));
        }
    }
    let [new, kept] = loads.map(SteadyLoad::stop);
    let failed = [new.failed, kept.failed].concat();
    let per_second = new.per_second + kept.per_second;
    let each = away / u32::try_from(count.max(1)).unwrap_or(u32::MAX);
    println!(
        "  {count} upgrades; no agent answers for {} (mean), {} at worst",
        millis(each),
        millis(longest)
    );
    println!(
        "  {} requests, {:.0} a second, to {} tasks, {} of them with a private network; the slowest took {}",
        new.requests + kept.requests,
        per_second,
        TASKS * JOBS.len(),
        TASKS,
        millis(new.slowest.max(kept.slowest))
    );
    Ok(show_check("no container restarted", changed.is_empty(), &changed.join(", "))
        & show_none("no request failed", &failed)
        & show_check("no kept connection was closed", kept.repeated == 0, &kept.repeated.to_string())
        & show_check(
            "the request rate was high enough",
            per_second >= f64::from(REQUESTS_PER_SECOND) * MIN_RATE_SHARE,
            "",
        )
        & show_logs_whole("no log line lost or repeated", &node, &JOBS.map(|(name, _)| name), TASKS)?)
}
