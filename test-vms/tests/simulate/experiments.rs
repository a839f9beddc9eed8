//! `covey-lab simulate experiments`.

use std::{fs, path::Path};

use super::Scratch;

const NODES: &str = "name,cpu_milli,memory_mib\nn1,12000,12288\n";
const TASKS: &str = "name,cpu_milli,memory_mib,band,priority\nweb,5000,1024,production,200\n";
const USAGE: &str = "time_s,node,task,band,cpu_limit_milli,cpu_milli,memory_limit_mib,memory_mib\n\
                     0,n1,vm,production,1000,100,1024,100\n";

#[test]
fn experiments_name_a_missing_trace_and_report_in_each_format() {
    let scratch = Scratch::new();
    let usage = scratch.file("bitbrains-14-days.csv", USAGE);
    let dir = Path::new(&usage).parent().unwrap();
    let name = dir.to_str().unwrap();
    let args = ["simulate", "experiments", name, "--tasks", "4", "--trials", "2", "--plots", name];
    let done = scratch.covey_lab(&args);
    assert!(done.code != Some(0) && done.err.contains("openb/nodes.csv"), "{done:?}");

    fs::create_dir(dir.join("openb")).unwrap();
    scratch.file("openb/nodes.csv", NODES);
    scratch.file("openb/tasks.csv", TASKS);
    let done = scratch.covey_lab(&args);
    assert!(done.out.contains("bitbrains: no result"), "{done:?}");
    assert!(done.out.lines().all(|line| line.len() <= 100), "{done:?}");
    // A machine holds two tasks of 5 cores, but only one task of 8 cores.
    assert!(fs::read_to_string(dir.join("borg-rounded.svg")).unwrap().contains("100.0 %"));
    let document = scratch.covey_lab(&[&args[..], &["--json"][..]].concat()).json();
    let rounded = document["items"].as_array().unwrap().iter().find(|item| item["experiment"] == "rounded");
    assert_eq!(rounded.unwrap()["result"]["p90"], 1.0);
}
