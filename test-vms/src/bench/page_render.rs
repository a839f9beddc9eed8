//! The page in a browser: its size, its first paint with an empty cache, and the render of a cell of 2,000 nodes.

use std::collections::BTreeMap;
use std::process::Command;

use test_vms::node::Node;
use test_vms::{Error, Result, browser};

use crate::peers::{example, output};
use crate::report::show_at_most;

/// The name of the samples in `measure.py`, their title, their unit, and the goal for their median.
const FIGURES: [(&str, &str, &str, Option<f64>); 7] = [
    ("kilobytes", "page, compressed", "KB", Some(100.0)),
    ("paint_ms", "first contentful paint", "ms", Some(200.0)),
    ("verdict_ms", "  until the verdict is drawn", "ms", None),
    ("render_ms", "2,000 nodes: one render", "ms", Some(50.0)),
    ("update_ms", "  of a changed summary", "ms", Some(50.0)),
    ("first_render_ms", "  the slowest while loading", "ms", Some(50.0)),
    ("elements", "  size of the document", "elements", Some(2000.0)),
];

const JOB: &str = r#"name = "web"
count = 3
task = { image = "hello:1", cpu = "50m", memory = "16MiB", ports = ["http"] }
"#;

pub(crate) fn run(count: usize) -> Result<bool> {
    let node = Node::start()?;
    node.run("web", JOB)?;
    let summary = node.scratch().join("summary.json");
    output(Command::new(example("large_cell")?).args(["2000", "20000", "--summary"]).arg(&summary))?;
    let printed =
        output(browser::script("measure.py")?.arg(node.socket()).arg(&summary).arg(count.to_string()))?;
    let mut all: BTreeMap<String, Vec<f64>> =
        serde_json::from_str(&printed).map_err(Error::context("read the output of measure.py"))?;
    let mut met = true;
    for (name, title, unit, goal) in FIGURES {
        let mut samples = all.remove(name).unwrap_or_default();
        samples.sort_by(f64::total_cmp);
        // A missing figure meets no goal.
        let median = samples.get(samples.len() / 2).copied().unwrap_or(f64::NAN);
        match goal {
            Some(goal) => met &= show_at_most(title, median, goal, unit),
            None => println!("  {title:28} {median:>7.1} {unit}"),
        }
    }
    Ok(met)
}
