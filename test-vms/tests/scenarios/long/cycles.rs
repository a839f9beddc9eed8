//! Many starts and stops of a task: no mounts, cgroups, processes, descriptors or files may remain, and the agent's
//! memory must not grow.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Instant;

use test_vms::Result;
use test_vms::node::Node;

use crate::cell::wait;
use crate::many::server_job;
use crate::report::{show_at_most, show_check};
use crate::usage::{anon_rss_mib, rss_mib};

/// Cycles before the first measurement, which create everything that is kept permanently.
const WARM_UP: usize = 10;
/// Directories in the data directory that keep data of ended runs, with the maximum number of runs: `logs` for `covey
/// logs --previous`, `left` for `covey cp`.
const KEPT_RUNS: [(&str, usize); 2] = [("logs", 200), ("left", 20)];
/// The agent's memory is measured after this many cycles and at the end. By then everything with a bounded size has
/// reached its bound: 10,000 events, 4,096 entries of the ledger, a snapshot each 5,000 entries, and database caches.
const FIRST_MEASUREMENT: usize = 3000;
const MAX_GROWTH_MIB: f64 = 4.0;

pub(crate) fn run(count: usize) -> Result<bool> {
    let node = Node::start()?;
    for _ in 0..WARM_UP {
        cycle(&node)?;
    }
    // The history opens its database at the first write, which it delays.
    wait("the history has opened its database", || {
        let is_open = |path: &String| path.contains("/history/") && path.ends_with(".db-shm");
        NodeResources::of(&node).files.iter().any(is_open).then_some(()).ok_or_else(|| "no file".to_owned())
    })?;
    let before = NodeResources::of(&node);
    node.run("cycle", &server_job("cycle", None))?;
    let running = NodeResources::of(&node);
    node.stop("cycle")?;
    let begun = Instant::now();
    let mut early = None;
    for done in 1..count {
        if done == FIRST_MEASUREMENT {
            early = Some(anon_rss_mib(node.agent_pid())?);
        }
        cycle(&node)?;
    }
    let late = anon_rss_mib(node.agent_pid())?;
    println!("  {:28} {:>7.1} MiB", "VmRSS of the agent", rss_mib(node.agent_pid())?);
    let each = begun.elapsed() / u32::try_from(count.max(2) - 1).unwrap_or(1);
    let after = NodeResources::of(&node);
    println!("  {} per cycle, including the commands", crate::report::millis(each));
    // Otherwise the comparison below would prove nothing.
    let sees = running.processes > before.processes && running.cgroups.len() > before.cgroups.len();
    let no_more = |what, was: usize, is: usize| show_check(what, is <= was, &format!("{was} → {is}"));
    let holds = show_check("a running task is seen in the cgroups", sees, "")
        & show_same("mounts", &before.mounts, &after.mounts)
        & show_same("cgroups", &before.cgroups, &after.cgroups)
        & no_more("no process remains", before.processes, after.processes)
        & no_more("no descriptor of the agent remains", before.descriptors, after.descriptors)
        & show_same("files in the data directory", &before.files, &after.files)
        & KEPT_RUNS.iter().enumerate().fold(true, |so_far, (n, (what, most))| {
            let detail = format!("{} → {}, at most {most}", before.kept[n], after.kept[n]);
            so_far & show_check(&format!("{what} of ended runs are bounded"), after.kept[n] <= *most, &detail)
        });
    let Some(early) = early else {
        return Ok(holds);
    };
    println!("  {:28} {early:>7.1} MiB   after {FIRST_MEASUREMENT} cycles", "RssAnon of the agent");
    Ok(holds & show_at_most(&format!("after {count}"), late, early + MAX_GROWTH_MIB, "MiB"))
}

fn cycle(node: &Node) -> Result<()> {
    node.run("cycle", &server_job("cycle", None))?;
    node.stop("cycle")
}

/// Everything that a container could leave behind.
struct NodeResources {
    mounts: BTreeSet<String>,
    cgroups: BTreeSet<String>,
    files: BTreeSet<String>,
    kept: [usize; KEPT_RUNS.len()],
    processes: usize,
    descriptors: usize,
}

impl NodeResources {
    fn of(node: &Node) -> Self {
        let mut files = BTreeSet::new();
        walk(&node.data(), &mut files);
        let kept = KEPT_RUNS.map(|(name, _)| node.data().join(name));
        files.retain(|path| !kept.iter().any(|kept| Path::new(path).starts_with(kept)));
        // The history creates it once, at a time that does not depend on the cycles.
        files.retain(|path| !path.ends_with("/history/days.db"));
        let agent = node.agent_pid();
        Self {
            mounts: &mounts("/proc/self/mounts", node) | &mounts(&format!("/proc/{agent}/mounts"), node),
            cgroups: node.cgroups.descendants().iter().map(|path| path.display().to_string()).collect(),
            files,
            kept: kept.map(|kept| fs::read_dir(kept).map_or(0, Iterator::count)),
            processes: node.cgroups.processes().len(),
            descriptors: fs::read_dir(format!("/proc/{agent}/fd")).map_or(0, Iterator::count),
        }
    }
}

/// The mounts of a mount namespace that belong to the node.
fn mounts(path: &str, node: &Node) -> BTreeSet<String> {
    let mine = node.scratch().display().to_string();
    let text = fs::read_to_string(path).unwrap_or_default();
    text.lines().filter(|line| line.contains(&mine)).map(str::to_owned).collect()
}

fn show_same(what: &str, before: &BTreeSet<String>, after: &BTreeSet<String>) -> bool {
    let new: Vec<_> = after.difference(before).take(3).cloned().collect();
    let detail = format!("{} → {} {}", before.len(), after.len(), new.join(" "));
    show_check(&format!("no more {what} than before"), after.len() <= before.len(), detail.trim_end())
}

fn walk(directory: &Path, found: &mut BTreeSet<String>) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        found.insert(entry.path().display().to_string());
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            walk(&entry.path(), found);
        }
    }
}
