//! `covey-lab simulate overcommit`: replays a trace with the agent's estimator and other policies.

use std::{
    fs::File,
    io::{BufWriter, Write},
    time::SystemTime,
};

use serde_json::json;
use test_vms::simulate::overcommit::{
    BatchOutcome, Policy, PolicyScore, Replay, Timing, TunedRule, replay, replay_with_evictions,
};

use super::{
    args::Overcommit,
    failure::Failure,
    output::{self, Output},
    trace::read,
};

pub(super) fn overcommit(args: &Overcommit, out: &Output) -> Result<(), Failure> {
    let policies = args.policy.map_or_else(|| Policy::ALL.to_vec(), |policy| vec![policy]);
    // Created first, so that an unusable path fails before the long computation.
    let create = |path| File::create(path).map_err(Failure::file("write", path));
    let predictions = args.predictions.as_deref().map(create).transpose()?;
    let trace =
        read(&args.trace, &output::bar("{bar:30} {bytes}/{total_bytes} {msg}").with_message("reading"))?;
    let bar = output::bar("{bar:30} {percent}% {msg}").with_message("replaying");
    bar.set_length(2 * trace.moments() as u64);
    let warm_up_ms = u64::try_from(args.warm_up.as_millis()).unwrap_or(u64::MAX);
    let timing = Timing { horizon_ms: args.horizon.as_millis() as u64, warm_up_ms };
    let replay = replay(&trace, timing, &policies, || bar.inc(1));
    bar.finish_and_clear();
    if let (Some(file), Some(path)) = (predictions, &args.predictions) {
        write(&replay, file).map_err(Failure::file("write", path))?;
    }
    let scores = replay.scores();
    let mut text = output::overcommit(&scores);
    let mut document = json!({
        "as_of": humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
        "stale": false,
        "missing": [],
        "trace": args.trace.display().to_string(),
        "horizon_s": args.horizon.as_secs(),
        "warm_up_s": args.warm_up.as_secs(),
        "nodes": trace.nodes(),
        "rows": trace.rows(),
        "items": scores.iter().map(item).collect::<Vec<_>>(),
    });
    if args.equal_risk {
        let own: Vec<_> = scores.iter().copied().filter(|score| score.policy.preset().is_some()).collect();
        let rules = replay.at_equal_risk(&own);
        document["equal_risk"] = rules.iter().map(tuned_item).collect();
        text = format!("{text}\n{}", output::equal_risk(&rules));
    }
    if args.evictions {
        let presets = policies.iter().filter_map(|policy| policy.preset());
        let outcomes: Vec<_> = presets.map(|preset| replay_with_evictions(&trace, timing, preset)).collect();
        document["evictions"] = outcomes.iter().map(outcome_item).collect();
        text = format!("{text}\n{}", output::evictions(&outcomes));
    }
    out.print_either(&document, &text)
}

fn item(score: &PolicyScore) -> serde_json::Value {
    json!({
        "policy": score.policy.as_str(),
        "resource": output::scored_resource(score),
        "savings_ratio": score.savings_ratio,
        "violation_rate": score.violation_rate,
        "violation_severity": score.violation_severity,
        "samples": score.samples,
    })
}

fn tuned_item(rule: &TunedRule) -> serde_json::Value {
    let mut item = item(&rule.score);
    item["compared_with"] = rule.compared.policy.as_str().into();
    item["factor"] = rule.factor.into();
    item
}

fn outcome_item(outcome: &BatchOutcome) -> serde_json::Value {
    json!({
        "policy": Policy::Covey(outcome.preset).as_str(),
        "gained_ratio": outcome.gained_ratio,
        "lost_ratio": outcome.lost_ratio,
        "finished_tasks": outcome.finished_tasks,
        "evicted_tasks": outcome.evicted_tasks,
        "memory_shortage_rate": outcome.memory_shortage_rate,
        "cpu_contention_rate": outcome.cpu_contention_rate,
    })
}

fn write(replay: &Replay<'_>, file: File) -> std::io::Result<()> {
    let mut to = BufWriter::new(file);
    writeln!(to, "time_s,node,policy,predicted_peak_milli")?;
    for (time_ms, node, policy, milli) in replay.predictions() {
        writeln!(to, "{},{node},{policy},{milli}", time_ms as f64 / 1000.0)?;
    }
    to.flush()
}
