//! The specifications of tasks in scripts, from the words of an offer (README.md).

use std::collections::BTreeMap;

use model::{
    ids::JobKey,
    job::{
        Band, Health, Kind, Probe,
        container::{Container, Network, Process, ProcessKind},
        monitoring::Endpoint,
        stack::Condition,
        update::Gate,
    },
    preemption::Victim,
    resources::{CPU, MEMORY, Resources},
    task::{InAlloc, TaskSpec},
};

/// A task on the host network, whose ports the node allocates.
pub(crate) fn spec(job: &str, kind: Kind) -> TaskSpec {
    TaskSpec {
        job: JobKey { owner: "ann".into(), name: job.into() },
        kind,
        count: 3,
        band: Band::Batch,
        priority: 150,
        image: "hello:1".into(),
        digest: "sha256:00".into(),
        command: None,
        env: BTreeMap::new(),
        request: Resources::new(100, 1 << 20),
        sizing: Default::default(),
        ports: Vec::new(),
        grace_ms: 10_000,
        settle_ms: 0,
        health: None,
        ready: None,
        container: Container { network: Network::Host, ..Container::default() },
        estimate: true,
        restart_at: 0,
        retries: 0,
        watch_ms: 10_000,
        alloc: None,
        gate: None,
        gang: None,
        lease_ms: None,
        ceilings: None,
        has_admin_storage: false,
        is_recovery: false,
        at_most_once: false,
    }
}

pub(crate) fn offered(words: &[&str]) -> TaskSpec {
    let mut spec = TaskSpec { watch_ms: 0, ..spec("web", Kind::Service) };
    for word in words {
        match word.split_once('=') {
            // These words describe the offer, not the task.
            None if matches!(*word, "remark" | "finished" | "alternatives") => {}
            Some(("beside" | "version" | "victims", _)) => {}
            None if *word == "recovery" => spec.is_recovery = true,
            None if *word == "of-token" => {
                spec.ceilings = Some(Default::default());
                spec.has_admin_storage = true;
            }
            None if *word == "batch" => spec.kind = Kind::Batch,
            None if *word == "may-finish" => spec.container.may_finish = true,
            None if *word == "no-restart" => _ = spec.env.insert("COMPOSE_RESTART".into(), "no".into()),
            None if *word == "private" => spec.container.network = Network::Private,
            None if *word == "production" => spec.band = Band::Production,
            None if *word == "health" => {
                spec.health = health(Probe::Http { http: "/healthz".into(), port: "http".into(), host: None })
            }
            None if *word == "ready" => {
                spec.ready = health(Probe::Command { command: vec!["/ready".into(), "now".into()] })
            }
            None if *word == "alloc" => spec.kind = Kind::Alloc,
            Some(("in", copy)) => {
                let Victim { key, generation, .. } = victims(copy)[0];
                spec.alloc = Some(Box::new(InAlloc { set: "slots".into(), uid: key.uid, generation }));
            }
            Some(("job", name)) => spec.job.name = name.into(),
            Some(("cpu", amount)) => spec.request.set(CPU, amount.parse().unwrap()),
            Some(("memory", amount)) => spec.request.set(MEMORY, amount.parse().unwrap()),
            Some(("ports", names)) => spec.ports = names.split(',').map(String::from).collect(),
            Some(("port", port)) => {
                let (name, number) = port.split_once(':').unwrap();
                spec.ports.push(name.into());
                spec.container.container_ports.insert(name.into(), number.parse().unwrap());
            }
            Some(("priority", n)) => spec.priority = n.parse().unwrap(),
            Some(("retries", n)) => spec.retries = n.parse().unwrap(),
            Some(("settle", ms)) => spec.settle_ms = ms.parse().unwrap(),
            Some(("gate", ms)) => {
                let endpoint = Some(Endpoint { http: "/metrics".into(), port: "http".into() });
                let metric = "errors".into();
                let above = 5_000;
                let for_ms = ms.parse().unwrap();
                spec.gate = Some(Gate { endpoint, metric, of: None, above, percent: false, for_ms });
            }
            Some(("watch", ms)) => spec.watch_ms = ms.parse().unwrap(),
            Some((option @ ("init" | "hook"), name)) => {
                let name = name.into();
                let kind = if option == "init" { ProcessKind::Init } else { ProcessKind::PostStart };
                let command = vec!["/prepare".into()];
                spec.container.processes.push(Process {
                    name,
                    kind,
                    command,
                    env: Default::default(),
                    workdir: None,
                    user: None,
                });
            }
            Some(("lease", ms)) => spec.lease_ms = ms.parse().ok(),
            Some(("needs", job)) => _ = spec.container.depends_on.insert(job.into(), Condition::Ready),
            Some(("grace", ms)) => spec.grace_ms = ms.parse().unwrap(),
            Some((name, amount)) => spec.request.set(name, amount.parse().unwrap()),
            None => panic!("unknown word: {word}"),
        }
    }
    spec
}

/// `KEY-GENERATION[-deferred],…`
pub(crate) fn victims(list: &str) -> Vec<Victim> {
    let victim = |text: &str| {
        let parts: Vec<&str> = text.split('-').collect();
        let generation = crate::node::script::numbers::<3>(parts[1]).into();
        Victim { key: parts[0].parse().unwrap(), generation, deferred: parts.len() > 2 }
    };
    list.split_terminator(',').map(victim).collect()
}

fn health(probe: Probe) -> Option<Health> {
    Some(Health {
        probe,
        interval_ms: 2_000,
        timeout_ms: 1_000,
        failures: 3,
        start_ms: 30_000,
        start_interval_ms: None,
    })
}
