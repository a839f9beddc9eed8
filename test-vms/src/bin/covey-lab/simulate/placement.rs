//! `covey-lab simulate placement`: submits a list of tasks to a list of nodes.

use std::time::Instant;

use model::error::ErrorCode;
use serde_json::json;
use test_vms::simulate::packing::{compact, place};

use super::{
    args::Placement,
    cell_files,
    failure::Failure,
    output::{self, Output, Packing},
    snapshot_file,
};

pub(super) fn placement(args: &Placement, out: &Output) -> Result<(), Failure> {
    let snapshot = args.snapshot.as_deref().map(snapshot_file::read).transpose()?;
    let (nodes, tasks) = snapshot.map(snapshot_file::workload).unwrap_or_default();
    let nodes = args.nodes.as_deref().map_or(Ok(nodes), cell_files::nodes)?;
    let tasks = args.tasks.as_deref().map_or(Ok(tasks), cell_files::tasks)?;
    if args.snapshot.is_some() && (nodes.is_empty() || tasks.is_empty()) {
        let message = "the snapshot has no nodes, or no tasks that should run";
        let hint = "save it without secrets; or --nodes and --tasks take them from CSV files";
        return Err(Failure::new(ErrorCode::Invalid, message, Some(hint)));
    }
    let progress = output::bar("{bar:30} {pos}/{len} {msg}").with_message("placing");
    progress.set_length(tasks.len() as u64);
    let start = Instant::now();
    let outcome = place(&nodes, &tasks, args.policy, &mut || progress.inc(1));
    let seconds = start.elapsed().as_secs_f64();
    progress.finish_and_clear();
    if let Some(path) = &args.plan {
        let placed = tasks.iter().zip(&outcome.nodes).filter_map(|(task, at)| Some((task, &nodes[(*at)?])));
        let lines: String = placed.map(|(task, node)| format!("{},{}\n", task.name, node.name)).collect();
        std::fs::write(path, lines).map_err(Failure::file("write", path))?;
    }
    let compaction = args.compact.then(|| {
        let progress = output::bar("{spinner} {msg}: {human_pos} tasks submitted").with_message("compacting");
        let found = compact(&nodes, &tasks, args.policy, args.seed, &mut || progress.inc(1));
        progress.finish_and_clear();
        let why = "cannot compact: more than 0.2 % of the tasks fit on no node, even in a cloned cell";
        let path = args.tasks.clone().or(args.snapshot.clone()).unwrap_or_default();
        found.ok_or_else(|| cell_files::invalid(&path, why))
    });
    let compaction = compaction.transpose()?;
    let result = Packing {
        policy: args.policy.as_str().into(),
        placed: outcome.placed(),
        pending: outcome.pending(),
        preempted: outcome.preempted,
        seconds,
        placements_per_second: outcome.placed() as f64 / seconds.max(1e-9),
        nodes: nodes.len(),
        nodes_used: outcome.nodes_used(),
        stranded: outcome.stranded(&nodes, &tasks),
        nodes_needed: compaction.map(|found| found.nodes_needed),
        lower_bound: compaction.map(|found| found.lower_bound),
    };
    out.print_either(&json!(result), &output::packing(&result))
}
