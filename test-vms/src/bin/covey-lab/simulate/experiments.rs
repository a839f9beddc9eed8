//! `covey-lab simulate experiments`: repeats the experiments of the Borg paper on public traces.

use std::{fs, path::Path, process::Command};

use estimate::{Amounts, CPU, MEMORY, Preset, Settings};
use model::{error::ErrorCode, resources::Resources};
use serde_json::json;
use test_vms::simulate::{
    overcommit::final_reservations,
    packing::experiments::{Experiment, Finding, Usage, Workload, run, workloads},
};

use super::{
    args::Experiments,
    cell_files,
    failure::Failure,
    output::{
        self, Output,
        experiments::{plot::plot, report},
    },
    trace,
};

const NODES: &str = "openb/nodes.csv";
const TASKS: &str = "openb/tasks.csv";
const USAGE: &str = "bitbrains-14-days.csv";
const PACKED_USAGE: &str = "bitbrains-14-days.csv.xz";
/// The agent's default horizon.
const HORIZON_MS: u64 = 24 * 3_600_000;

pub(super) fn experiments(args: &Experiments, out: &Output) -> Result<(), Failure> {
    let cells = read_cells(&args.dir, args.tasks as usize)?;
    // Created first, so that an unusable path fails before the long computation.
    if let Some(dir) = &args.plots {
        fs::create_dir_all(dir).map_err(Failure::file("create", dir))?;
    }
    let findings = run_all(&cells, args)?;
    let document = json!({ "trials": args.trials, "tasks": args.tasks, "items": findings });
    if let Some(dir) = &args.plots {
        for experiment in Experiment::ALL {
            let path = dir.join(format!("borg-{}.svg", experiment.as_str()));
            fs::write(&path, plot(experiment, &findings)).map_err(Failure::file("write", &path))?;
        }
    }
    out.print_either(&document, &report(&findings))
}

fn run_all(cells: &[Workload], args: &Experiments) -> Result<Vec<Finding>, Failure> {
    let mut findings = Vec::new();
    for (at, cell) in cells.iter().enumerate() {
        // The bar appears only on a terminal, so logs need a line of their own.
        eprintln!("compacting cell {} of {}: {}", at + 1, cells.len(), cell.name);
        let bar = output::bar("{bar:30} {pos}/{len} trials");
        bar.set_length(args.trials);
        let found = run(cell, args.trials, &mut || bar.inc(1));
        bar.finish_and_clear();
        let why =
            format!("cannot compact the cell {}: more than 0.2 % of the tasks fit on no node", cell.name);
        findings.extend(found.ok_or_else(|| cell_files::invalid(&args.dir, &why))?);
    }
    findings.sort_by_key(|finding| finding.experiment);
    Ok(findings)
}

fn read_cells(dir: &Path, size: usize) -> Result<Vec<Workload>, Failure> {
    let is_packed = !dir.join(USAGE).exists() && dir.join(PACKED_USAGE).exists();
    let needed = [NODES, TASKS, if is_packed { PACKED_USAGE } else { USAGE }];
    if let Some(missing) = needed.into_iter().find(|name| !dir.join(name).exists()) {
        let message = format!("cannot find the trace {}", dir.join(missing).display());
        let hint = "`covey-lab simulate experiments --help` lists the files that the directory must contain";
        return Err(Failure::new(ErrorCode::Invalid, message, Some(hint)));
    }
    let nodes = cell_files::nodes(&dir.join(NODES))?;
    let tasks = cell_files::tasks(&dir.join(TASKS))?;
    let usage = if is_packed {
        let scratch = tempfile::tempdir().map_err(Failure::system("create a temporary directory"))?;
        let unpacked = scratch.path().join(USAGE);
        unpack(&dir.join(PACKED_USAGE), &unpacked)?;
        read_usage(&unpacked)?
    } else {
        read_usage(&dir.join(USAGE))?
    };
    Ok(workloads(&nodes, &tasks, &usage, size))
}

fn unpack(from: &Path, to: &Path) -> Result<(), Failure> {
    let failed = |why: &str, hint: Option<&str>| {
        Failure::new(ErrorCode::Io, format!("cannot unpack {}: {why}", from.display()), hint)
    };
    let packed = fs::File::open(from).map_err(Failure::file("read", from))?;
    let unpacked = fs::File::create(to).map_err(Failure::file("write", to))?;
    match Command::new("xz").arg("--decompress").stdin(packed).stdout(unpacked).output() {
        Ok(done) if done.status.success() => Ok(()),
        Ok(done) => Err(failed(String::from_utf8_lossy(&done.stderr).trim(), None)),
        Err(why) => {
            Err(failed(&format!("cannot run xz: {why}"), Some("install xz, or unpack the file yourself")))
        }
    }
}

/// Runs the agent's estimator over a trace, with its default settings.
fn read_usage(path: &Path) -> Result<Vec<Usage>, Failure> {
    let samples = trace::read(path, &output::bar("{bar:30} {bytes}/{total_bytes} reading"))?;
    let resources = |amounts: Amounts| Resources::new(amounts[CPU] as u64, amounts[MEMORY] as u64);
    let tasks = final_reservations(&samples, Settings::for_preset(Preset::Normal, HORIZON_MS)).into_iter();
    Ok(tasks
        .map(|task| Usage { limit: resources(task.limit), reservation: resources(task.reservation) })
        .collect())
}
