//! Actions and states as one line each.

use agent_core::{
    event::{Action, Signal, StoreChange},
    record::Trial,
};
use model::{
    job::{Check, Kind, Probe},
    node::{Allocations, NodeInfo},
    resources::Resources,
    task::{Report, State},
};
use wire::{AgentReport, Delta, FromAgent, OfferRefusal, Welcome};

pub(crate) fn action(action: &Action) -> String {
    match action {
        Action::Store { ticket, changes } => {
            format!("store {ticket}: {}", changes.iter().map(change).collect::<Vec<_>>().join(", "))
        }
        Action::Welcome(Welcome::Open { session, epoch: life }) => {
            format!("welcome: session {}/{} life {life}", session.placer, session.agent)
        }
        Action::Welcome(Welcome::Promised(p)) => format!("welcome: promised {}.{}", p.cell, p.index),
        Action::Send(message) => send(message),
        Action::Start(start) => {
            let ports: Vec<_> = start.ports.iter().map(|(name, port)| format!(" {name}={port}")).collect();
            let lease = start
                .kill_at_ms
                .map(|at| format!(", token {}, killed at {at}", start.env["COVEY_FENCING_TOKEN"]));
            let private = start.address.map(|address| {
                assert_eq!(start.env["COVEY_ADDRESS"], address.ip.to_string());
                format!(" at {}, one of {}", address.ip, start.env["COVEY_COUNT"])
            });
            format!(
                "start {}{}{}{}",
                start.run,
                ports.concat(),
                private.unwrap_or_default(),
                lease.unwrap_or_default()
            )
        }
        Action::Update(amend) => {
            format!("change {} to v{}: {}", amend.run, amend.version.number, amounts(&amend.to.request))
        }
        Action::Signal { run, signal: Signal::Term } => format!("SIGTERM {run}"),
        Action::Signal { run, signal: Signal::Kill } => format!("SIGKILL {run}"),
        Action::SetLease { run, kill_at_ms } => format!("the shim kills {run} at {kill_at_ms}"),
        Action::Release { run } => format!("release {run}"),
        Action::CancelStart { run } => format!("abandon {run}"),
        Action::Remove { run, .. } => format!("remove {run}"),
        Action::StartProbe { run, check, health, port, known_healthy: good } => {
            let port = port.unwrap_or_default();
            let what = match &health.probe {
                Probe::Http { http, .. } => format!(":{port}{http}"),
                Probe::Tcp { .. } => format!(":{port}"),
                Probe::Command { command } => command.join(" "),
            };
            let good = if *good { ", good so far" } else { "" };
            match check {
                Check::Live => format!("probe {run} {what}{good}"),
                check => format!("probe {run} {check} {what}{good}"),
            }
        }
        Action::StopProbes { run } => format!("unprobe {run}"),
        Action::AwaitPorts { run, ports, .. } => format!("await {run} {ports:?}"),
        Action::Withdraw { run, .. } => format!("withdraw {run}"),
        Action::SetSleepers(sleepers) => {
            let traps: Vec<u64> = sleepers.values().filter_map(|sleeper| sleeper.trap).collect();
            format!("sleepers: {}, traps {traps:?}", sleepers.len())
        }
        Action::SetTimer { mono_ms } => format!("wake at {mono_ms}"),
        Action::RecordEvent(note) => {
            let about = match (&note.owner, &note.job, note.index) {
                (Some(owner), Some(job), Some(index)) => format!(" {owner}/{job}/{index}"),
                _ => String::new(),
            };
            format!("note {}{about}: {}", note.kind, note.text)
        }
    }
}

fn change(change: &StoreChange) -> String {
    match change {
        StoreChange::PutTask(record) => {
            let mut text = format!("put {} {} run {}", record.key, record.generation, record.run);
            if let Some(stopping) = &record.stopping {
                text += if stopping.sigterm_ms.is_some() { " told to stop" } else { " stopping" };
            }
            if let Some(next) = &record.pending_update {
                text += &format!(" next v{}", next.version.number);
            }
            if let Some(checked) = record.check_results.filter(|checked| checked.run == record.run) {
                let said = [("health", checked.health), ("ready", checked.ready)];
                let said = said.iter().filter_map(|(name, good)| Some((name, (*good)?)));
                said.for_each(|(name, good)| {
                    text += &format!(" {name}:{}", if good { "good" } else { "bad" })
                });
            }
            if let Some(outcome) = record.outcome {
                text += &format!(" {outcome:?}").to_lowercase();
            }
            if record.trial == Some(Trial::On) {
                text += " on trial";
            }
            if let Some(newer) = &record.newer {
                let newer = self::change(&StoreChange::PutTask(newer.clone()));
                text += &newer.replacen(&format!("put {}", record.key), " and", 1);
            }
            text
        }
        StoreChange::DropTask(key) => format!("drop {key}"),
        StoreChange::Promise(p) => format!("promise {}.{}", p.cell, p.index),
        StoreChange::Failures(bad) => format!("bad ({})", bad.len()),
    }
}

fn send(message: &FromAgent) -> String {
    let what = match &message.report {
        AgentReport::Full { node, allocations, tasks, .. } => {
            format!("full{}{}{}", bad(node), states(tasks), sums(allocations))
        }
        AgentReport::Delta(d) => format!("delta{}", delta(d)),
        AgentReport::Accepted { key, generation, delta: d } => {
            format!("accepted {key} {generation}{}", delta(d))
        }
        AgentReport::Refused { key, generation, refused, delta: d } => {
            format!("refused {key} {generation}: {}{}", refusal(refused), delta(d))
        }
        AgentReport::AskLease(ask) => {
            let what = if ask.is_renewal { "renew" } else { "ask for" };
            format!("{what} lease {} {} at {}", ask.key, ask.generation, ask.asked_ms)
        }
        AgentReport::StillReady { key, delta: d } => format!("still ready {key}{}", delta(d)),
        AgentReport::UpdateRefused { key, generation, version, why, delta: d } => {
            format!("not changed {key} {generation} to v{}: {why:?}{}", version.number, delta(d))
        }
    };
    format!("send #{} {what}", message.number)
}

fn refusal(refused: &OfferRefusal) -> String {
    match refused {
        OfferRefusal::Short { resource, wanted, free } => {
            format!("short of {resource}, wanted {wanted}, free {free}")
        }
        OfferRefusal::NoPort { free } => format!("no port, free {free}"),
        OfferRefusal::Stale { seen } => format!("stale, seen {seen}"),
        OfferRefusal::Busy { generation } => format!("busy with {generation}"),
        OfferRefusal::NoAlloc => "no alloc".into(),
        OfferRefusal::ShuttingDown => "shutting down".into(),
        OfferRefusal::Succeeded { .. } => "succeeded".into(),
        OfferRefusal::Store { why } => format!("store: {why}"),
    }
}

fn delta(delta: &Delta) -> String {
    let node =
        delta.node.as_ref().map(|n| format!(" [capacity {}{}{}]", amounts(&n.capacity), bad(n), blocks(n)));
    let gone: String = delta.gone.iter().map(|key| format!(" -{key}")).collect();
    let node = node.unwrap_or_default();
    format!("{node}{}{gone}{}", states(&delta.tasks), sums(&delta.allocations))
}

fn blocks(node: &NodeInfo) -> String {
    node.network.emptied_blocks.iter().map(|block| format!("; gives back {block}")).collect()
}

fn bad(node: &NodeInfo) -> String {
    let each = node.failures.iter().map(|b| {
        format!(
            "; {} {} failed {} times until {:02}:{:02} UTC: {}",
            b.key,
            b.generation,
            b.count,
            b.until_ms / 3_600_000,
            b.until_ms / 60_000 % 60,
            b.reason
        )
    });
    each.collect()
}

fn states(tasks: &[Report]) -> String {
    tasks.iter().map(|t| format!(" {}:{}", t.key, state(t))).collect()
}

fn state(task: &Report) -> String {
    format!("{:?}", task.state).to_lowercase()
}

fn sums(books: &Allocations) -> String {
    let short = match amounts(&books.reserved_for_prod) {
        none if none.is_empty() => none,
        short => format!("; short of {short}"),
    };
    format!(" ({}{short})", amounts(&books.limits()))
}

fn amounts(resources: &Resources) -> String {
    let each: Vec<_> = resources.0.iter().map(|(name, amount)| format!("{name} {amount}")).collect();
    each.join(", ")
}

/// Formats the current state of a task.
pub(crate) fn task(task: &Report) -> String {
    let mut text = format!("{} {} {}", task.key, task.generation, state(task));
    if let Some(pid) = task.pid {
        text += &format!(" pid {pid}");
    }
    for (name, port) in &task.ports {
        text += &format!(" {name}={port}");
    }
    text.extend(task.address.map(|address| format!(" at {address}")));
    text.extend(task.other_address.map(|address| format!(" (other copy at {address})")));
    if task.version.number > 1 {
        text += &format!(" v{}", task.version.number);
    }
    if task.restarts > 0 {
        text += &format!(" restarts {}", task.restarts);
    }
    if task.restart_at > 0 {
        text += &format!(" restart_at {}", task.restart_at);
    }
    if let Some(healthy) = task.healthy {
        text += if healthy { " healthy" } else { " unhealthy" };
    }
    // A running, healthy task is normally ready, so only exceptions are shown.
    if task.state == State::Running && task.ready != (task.healthy != Some(false)) {
        text += if task.ready { " ready" } else { " not ready" };
    }
    assert!(!task.ready || task.state == State::Running, "{task:?}");
    if let Some(ms) = task.settling_ms {
        text += &format!(" not for {ms} ms yet");
    }
    if let Some(exit) = &task.exit {
        let cause = serde_json::to_value(exit.cause).unwrap();
        let how = exit.code.map(|c| format!("code {c}")).or(exit.signal.map(|s| format!("signal {s}")));
        let how = how.map(|h| h + ", ").unwrap_or_default();
        text += &format!(" exit({how}{})", cause.as_str().unwrap());
    }
    // Not every restart is a failure.
    if task.kind == Kind::Service && task.failures != task.restarts {
        text += &format!(" failures {}", task.failures);
    }
    if let Some(reason) = &task.reason {
        text += &format!(" \"{reason}\"");
    }
    if let Some(gate) = &task.gate {
        text += &format!(", gate {:?}: {}", gate.verdict, gate.text);
        text.extend((!gate.figures.is_empty()).then(|| format!(" {:?}", gate.figures)));
    }
    for victim in &task.waits_for {
        text += &format!(", after {}{}", victim.key, if victim.deferred { " (deferred)" } else { "" });
    }
    if let Some(job) = &task.preempted_by {
        text += &format!(", for {job}");
    }
    if let Some(older) = task.replaces {
        text += &format!(", replaces {older}");
    }
    if let Some(next) = &task.successor {
        text += &format!(", beside it {} v{} ", next.generation, next.version.number);
        text += &format!("{:?}", next.state).to_lowercase();
        if next.failures > 0 {
            text += &format!(" failures {}", next.failures);
        }
        text += &next.reason.iter().map(|reason| format!(" \"{reason}\"")).collect::<String>();
    }
    text
}
