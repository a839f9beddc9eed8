//! `covey-lab simulate overcommit`: replays a trace with the agent's estimator and other policies.

use std::{
    fs::File,
    io::{BufWriter, Write},
    time::SystemTime,
};

use serde_json::json;
use test_vms::simulate::overcommit::{Policy, PolicyScore, Replay, replay};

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
    let replay = replay(&trace, args.horizon.as_millis() as u64, &policies, || bar.inc(1));
    bar.finish_and_clear();
    if let (Some(file), Some(path)) = (predictions, &args.predictions) {
        write(&replay, file).map_err(Failure::file("write", path))?;
    }
    let scores = replay.scores();
    let document = json!({
        "as_of": humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
        "stale": false,
        "missing": [],
        "trace": args.trace.display().to_string(),
        "horizon_s": args.horizon.as_secs(),
        "nodes": trace.nodes(),
        "rows": trace.rows(),
        "items": scores.iter().map(item).collect::<Vec<_>>(),
    });
    out.print_either(&document, &output::overcommit(&scores))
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

fn write(replay: &Replay<'_>, file: File) -> std::io::Result<()> {
    let mut to = BufWriter::new(file);
    writeln!(to, "time_s,node,policy,predicted_peak_milli")?;
    for (time_ms, node, policy, milli) in replay.predictions() {
        writeln!(to, "{},{node},{policy},{milli}", time_ms as f64 / 1000.0)?;
    }
    to.flush()
}
