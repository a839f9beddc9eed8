//! `covey-lab simulate placement`.

use super::{Finished, Scratch};

const NODES: &str = "name,cpu_milli,memory_mib,res:gpu,rack\ngpu,4000,4096,1,r1\nplain,4000,4096,0,r2\n";
const TASKS: &str = "name,cpu_milli,memory_mib,band,priority,res:gpu\n";

/// Runs the simulation, and returns its result and the plan.
fn simulate(nodes: &str, tasks: &str, more: &[&str]) -> (Finished, String) {
    let scratch = Scratch::new();
    let nodes = scratch.file("nodes.csv", nodes);
    let tasks = scratch.file("tasks.csv", &format!("{TASKS}{tasks}"));
    let plan = scratch.file("plan.csv", "");
    let args = ["simulate", "placement", "--nodes", &nodes, "--tasks", &tasks, "--plan", &plan, "--json"];
    (scratch.covey_lab(&[&args, more].concat()), std::fs::read_to_string(&plan).unwrap())
}

#[test]
fn covey_keeps_the_gpu_usable_and_first_fit_strands_it() {
    let tasks = "web,4000,1024,batch,100,0\ntrain,1000,1024,batch,100,1\n";
    let (done, plan) = simulate(NODES, tasks, &["--compact"]);
    assert_eq!((plan.as_str(), &done.json()["nodes_needed"]), ("web,plain\ntrain,gpu\n", &2.into()));
    let result = simulate(NODES, tasks, &["--policy", "first-fit"]).0.json();
    assert_eq!((&result["pending"], result["stranded"]["gpu"].as_f64()), (&1.into(), Some(1.0)));
}

#[test]
fn higher_priorities_take_the_place_of_lower_ones_and_no_node_is_overfull() {
    let tasks = "a,4000,1,free,0,\nb,4000,1,free,,\nc,4000,1,batch,100,\nd,4000,1,production,200,\n";
    let (done, plan) = simulate(NODES, tasks, &[]);
    assert!(["c,plain\nd,gpu\n", "c,gpu\nd,plain\n"].contains(&plan.as_str()), "{plan}");
    assert!(done.json()["preempted"].as_u64() >= Some(2));
}

#[test]
fn bad_files_are_refused_with_their_first_errors() {
    let thousand = format!("{NODES}{}", "n,-1,1,0,r\n".repeat(1000));
    let task = "a,1,1,free,0,0\n";
    for (nodes, tasks, wanted) in [
        (
            thousand.as_str(),
            task,
            "line 6: cpu_milli is `-1`: must be a whole number from 0 to 4294967296; and 997 more",
        ),
        ("name,cpu_milli\n", task, "the header lacks the column memory_mib"),
        (NODES, "a,1,1,free,200,0\n", "line 2: priority is `200`: must be from 0 to 99 in the band free"),
        (NODES, &task.repeat(2), "line 3: name is `a`"),
        (NODES, "", "it has only a header"),
        (NODES, "a,5000,1,free,0,0\n", "cannot compact"),
    ] {
        let (done, _) = simulate(nodes, tasks, &["--compact"]);
        let error = &done.json()["error"];
        assert!(done.code == Some(1) && error["message"].as_str().unwrap().contains(wanted), "{error}");
    }
}
