//! Latency and throughput of a service, alone and beside *antagonists*: tasks of lower bands on the same core that use
//! as much CPU, disk, processes or network as their limits allow.

use std::time::Duration;

use test_vms::Result;
use test_vms::node::Node;

use crate::paired_samples::{PairedSamples, Window, window_order};
use crate::report::{show_check, show_none};
use crate::service::{Service, get, job, restarts, running_tasks, without_overcommit};
use crate::{affinity, band};

/// Minimum throughput, relative to the service alone.
const MIN_THROUGHPUT_RATIO: f64 = 0.95;
/// Maximum p99 latency, relative to the service alone.
const MAX_P99_RATIO: f64 = 1.5;
const WINDOW: Duration = Duration::from_secs(4);
const SETTLE_TIME: Duration = Duration::from_millis(300);

/// The antagonist's name, and the HTTP path that starts it, from the port of the service.
type Antagonist = (&'static str, fn(u16) -> String);

const ANTAGONISTS: [Antagonist; 4] = [
    ("CPU burner", |_| "/burn?cpu=4&seconds=86400".to_owned()),
    ("direct-IO writer", |_| "/write?mib=256&seconds=86400".to_owned()),
    ("fork bomb", |_| "/fork".to_owned()),
    ("packet blaster", |port| format!("/send?port={port}&seconds=86400")),
];

pub(crate) fn run(count: usize) -> Result<bool> {
    let mut met = true;
    for (name, asks) in ANTAGONISTS {
        let node = Node::start_with(without_overcommit())?;
        let mut service = Service::start(&node, "64MiB")?;
        for band in ["batch", "free"] {
            node.run(band, &job(band, band, 1, "500m", "128MiB"))?;
            affinity::pin_tasks(&node)?;
            for task in running_tasks(&node, band)? {
                get(&task, &asks(service.request.at.port()))?;
            }
        }
        println!(
            "  {name}: one in band batch and one in band free; the service gets {:.0} requests a second",
            service.per_second
        );
        met &= beside(&node, &mut service, count)?;
        let restarted = restarts(&node, "service")?;
        met &= show_check("the service was never restarted", restarted == 0, "");
    }
    Ok(met)
}

fn beside(node: &Node, service: &mut Service, count: usize) -> Result<bool> {
    let used = || -> Result<Duration> { Ok(band::cpu_time(node, "batch")? + band::cpu_time(node, "free")?) };
    let (before, mut turns) = (used()?, Duration::ZERO);
    let (mut p99, mut throughput, mut failed) =
        (PairedSamples::default(), PairedSamples::default(), Vec::new());
    for round in 0..count {
        p99.begin_round();
        throughput.begin_round();
        for window in window_order(round) {
            for band in ["batch", "free"] {
                band::set_running(node, band, window == Window::Beside)?;
            }
            std::thread::sleep(SETTLE_TIME);
            let answered = service.load(WINDOW)?;
            p99.record(window, answered.p99().as_secs_f64() * 1e3);
            let all = service.max_load(WINDOW)?;
            throughput.record(window, all.per_second);
            failed.extend(answered.failed.into_iter().chain(all.failed));
            if window == Window::Beside {
                turns += WINDOW * 2;
            }
        }
    }
    let got = (used()? - before).as_secs_f64() * 100.0 / turns.as_secs_f64();
    println!(
        "  the antagonists used {got:.0} % of the core; {} restarts",
        restarts(node, "batch")? + restarts(node, "free")?
    );
    Ok(p99.show_at_most("p99", MAX_P99_RATIO, "ms")
        & throughput.show_at_least("maximum throughput", MIN_THROUGHPUT_RATIO, "a second")
        & show_none("no request failed", &failed))
}
