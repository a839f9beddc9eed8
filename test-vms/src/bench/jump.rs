//! A service that has used a tenth of its limit suddenly claims all of it within a second. Compares a node without
//! other tasks and one whose batch tasks have used the rest.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use test_vms::Result;
use test_vms::node::{Node, NodeOptions};
use test_vms::threads::joined;

use crate::http_load::HttpRequest;
use crate::paired_samples::{PairedSamples, Window};
use crate::report::{Series, millis, show_at_most, show_check};
use crate::service::{address, get, job, restarts, running_task, running_tasks, with_overcommit};
use crate::{affinity, band};

const MIB: u64 = 1 << 20;
const NODE_MIB: u64 = 1024;
/// The service's memory limit, and its use before the jump, in MiB.
const SERVICE_LIMIT_MIB: u64 = 512;
const SERVICE_MIB: u64 = 50;
/// Memory that the service claims in each step of the jump, in MiB; all steps take one second. The program itself needs
/// a part of the limit.
const STEP_MIB: u64 = 44;
const STEPS: u32 = 10;
/// The batch tasks: burners use half a core together, keepers allocate memory. There are as many keepers as could fit.
const BURNERS: usize = 10;
const KEEPERS: usize = 13;
const KEEPER_LIMIT_MIB: u64 = 64;
const KEEPER_MIB: u64 = 56;

/// Maximum time until the service has its CPU.
const MAX_CPU_DELAY_MS: f64 = 100.0;
/// Maximum duration of the slowest step, relative to the service alone.
const MAX_STEP_RATIO: f64 = 1.5;
/// How long the batch tasks may take to use what the service leaves.
const FILL_TIMEOUT: Duration = Duration::from_secs(240);
/// The service has its CPU when it has used this share of a core for this long.
const CPU_SHARE: f64 = 0.9;
const CPU_SHARE_TIME: Duration = Duration::from_millis(30);
const POLL_INTERVAL: Duration = Duration::from_millis(3);
const BURN_TIME: Duration = Duration::from_secs(3);

pub(crate) fn run(count: usize) -> Result<bool> {
    let (mut memory, mut cpu, mut alone) = (PairedSamples::default(), Series::default(), Series::default());
    let (mut taken, mut restarted) = (u64::MAX, 0);
    for _ in 0..count {
        memory.begin_round();
        let node = Node::start_with(NodeOptions { memory: Some(NODE_MIB * MIB), ..with_overcommit() })?;
        let service = service(&node)?;
        for window in [Window::Alone, Window::AloneAgain] {
            let jump = jump(&node, &service)?;
            memory.record(window, jump.slowest.as_secs_f64() * 1e3);
            alone.push(jump.cpu);
            get(&service, "/reveal")?;
        }
        drop(node);
        let node = Node::start_with(NodeOptions { memory: Some(NODE_MIB * MIB), ..with_overcommit() })?;
        let service = self::service(&node)?;
        taken = taken.min(fill(&node)?);
        let jump = jump(&node, &service)?;
        memory.record(Window::Beside, jump.slowest.as_secs_f64() * 1e3);
        cpu.push(jump.cpu);
        restarted += restarts(&node, "service")?;
        drop(node);
    }
    println!("  time until the service has its CPU, alone: {} (median)", millis(alone.median()));
    Ok(show_at_most("time to get its CPU, worst", cpu.worst().as_secs_f64() * 1e3, MAX_CPU_DELAY_MS, "ms")
        & memory.show_at_most("memory, slowest step", MAX_STEP_RATIO, "ms")
        & show_check(
            "batch tasks had used its memory",
            taken > NODE_MIB - SERVICE_LIMIT_MIB,
            &format!("{taken} MiB of limits"),
        )
        & show_check("the service was never restarted", restarted == 0, ""))
}

fn service(node: &Node) -> Result<Value> {
    affinity::pin_agent(node)?;
    let scratch = format!("volumes = [{{ tmpfs = \"{SERVICE_LIMIT_MIB}MiB\", path = \"/scratch\" }}]\n");
    node.run(
        "service",
        &(job("service", "production", 1, "1", &format!("{SERVICE_LIMIT_MIB}MiB")) + &scratch),
    )?;
    affinity::pin_tasks(node)?;
    let service = running_task(node, "service")?;
    get(&service, &format!("/alloc?mib={SERVICE_MIB}"))?;
    get(&service, "/burn?cpu=0.1&seconds=86400")?;
    Ok(service)
}

/// Starts batch tasks and makes them use their limits. Returns the sum of the running tasks' memory limits in MiB.
fn fill(node: &Node) -> Result<u64> {
    let file = |name, count, cpu, memory: u64| {
        node.job_file(name, &job(name, "batch", count, cpu, &format!("{memory}MiB")))
    };
    for file in [file("burner", BURNERS, "50m", 16)?, file("keeper", KEEPERS, "20m", KEEPER_LIMIT_MIB)?] {
        node.json(&["run", &file.display().to_string()])?;
    }
    let (begun, mut kept, mut taken) = (Instant::now(), BTreeSet::new(), 0);
    while begun.elapsed() < FILL_TIMEOUT && kept.len() < BURNERS + KEEPERS {
        for (name, path, memory) in [
            ("burner", "/burn?cpu=1&seconds=86400".to_owned(), 16),
            ("keeper", format!("/alloc?mib={KEEPER_MIB}"), KEEPER_LIMIT_MIB),
        ] {
            for task in running_tasks(node, name)? {
                if kept.insert(task["pid"].as_u64()) {
                    affinity::pin_tasks(node)?;
                    get(&task, &path)?;
                    taken += memory;
                }
            }
        }
        thread::sleep(Duration::from_secs(1));
    }
    println!("  batch tasks with {taken} MiB of limits run after {:.0} s", begun.elapsed().as_secs_f64());
    Ok(taken)
}

struct Jump {
    cpu: Duration,
    slowest: Duration,
}

fn jump(node: &Node, service: &Value) -> Result<Jump> {
    let step = HttpRequest { at: address(service)?, path: format!("/hide?mib={STEP_MIB}&at=/scratch") };
    let taking = thread::spawn(move || {
        let mut slowest = Duration::ZERO;
        for _ in 0..STEPS {
            let begun = Instant::now();
            step.send_once()?;
            slowest = slowest.max(begun.elapsed());
            thread::sleep((Duration::from_secs(1) / STEPS).saturating_sub(begun.elapsed()));
        }
        Result::Ok(slowest)
    });
    get(service, &format!("/burn?cpu=1&seconds={}", BURN_TIME.as_secs()))?;
    let cpu = affinity::as_client(|| cpu_delay(node))?;
    let slowest = joined(taking.join())?;
    thread::sleep(BURN_TIME);
    Ok(Jump { cpu, slowest })
}

/// Measures until the production band has used its share of the core for long enough.
fn cpu_delay(node: &Node) -> Result<Duration> {
    let begun = Instant::now();
    let mut looks = Vec::<(Duration, Duration)>::new();
    while begun.elapsed() < BURN_TIME {
        let now = (begun.elapsed(), band::cpu_time(node, "production")?);
        looks.push(now);
        looks.retain(|look| now.0 - look.0 <= CPU_SHARE_TIME + POLL_INTERVAL);
        if let Some(first) = looks.first().filter(|first| now.0 - first.0 >= CPU_SHARE_TIME)
            && (now.1 - first.1).as_secs_f64() >= CPU_SHARE * (now.0 - first.0).as_secs_f64()
        {
            return Ok(first.0);
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(BURN_TIME)
}
