//! Runs the gang of `examples/mpi` with Debian's Open MPI.

use std::time::Instant;

use serde_json::json;

use super::{example, load_recipe};
use crate::scenarios::fixture::Cell;

/// The count in the example's job file.
const RANKS: usize = 4;
/// At this bandwidth, a node needs minutes to fetch the image.
const SLOW_MBIT: u32 = 8;

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn an_mpi_program_runs_as_a_gang_on_two_nodes() {
    let cell = Cell::with_namespaces("mpi", 2);
    load_recipe(&cell, "mpi");
    cell.submit("h1", &example("mpi/pi.toml"));
    assert_computes_pi(&cell);
    let tasks = cell.tasks("h1", "pi").unwrap();
    assert!(tasks.iter().any(|task| task.node != tasks[0].node), "{tasks:#?}");
    assert!(tasks.iter().all(|task| task.restarts == 0), "{tasks:#?}");
}

/// A cell keeps three copies of an image. The fourth node loses power while it is fetching the image.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_gang_whose_node_dies_during_its_start_is_retried_as_a_whole() {
    let cell = Cell::with_namespaces("gang-start", 4);
    let image = load_recipe(&cell, "mpi");
    let keepers = image["nodes"].as_array().unwrap();
    let victim = cell.others(&["h1"]).into_iter().find(|host| !keepers.contains(&json!(host))).unwrap();
    cell.set_bandwidth(&victim, SLOW_MBIT).unwrap();

    // This job unpacks the image on the other nodes, so that only the gang's rules can hold back their ranks.
    let control = format!(
        "name = 'control'\ncount = 3\nmax_per.node = 1\nrequire = ['node!={victim}']\n\
         [task]\nimage = 'mpi:1'\ncommand = ['sleep', 'infinity']\n"
    );
    cell.submit("h1", &example("mpi/pi.toml"));
    let first = cell.wait_tasks("h1", "pi", "all placed, and one on the slow node", |tasks| {
        tasks.iter().filter(|task| !task.generation.is_empty()).count() == RANKS
            && tasks.iter().any(|task| task.node == victim)
    });
    cell.run("h1", &cell.file("control.toml", &control));
    for host in cell.hosts().unwrap() {
        let processes = cell.command_lines(&host).unwrap();
        let has_rank = processes.iter().any(|process| process.1.starts_with(b"bash\0/launch.sh"));
        assert!(!has_rank, "a rank has started on {host} before {victim} has the image");
    }

    cell.crash(&victim).unwrap();
    assert_computes_pi(&cell);
    let tasks = cell.tasks("h1", "pi").unwrap();
    let succeeded: Vec<_> = tasks.iter().filter(|task| task.state == "succeeded").collect();
    assert_eq!(succeeded.len(), RANKS, "{tasks:#?}");
    for task in succeeded {
        assert!(task.generation > first[&task.index].generation, "not placed again: {task:?}");
    }
}

fn assert_computes_pi(cell: &Cell) {
    let begun = Instant::now();
    cell.covey("h1", &["wait", "pi", "--timeout", "5m"]).unwrap();
    println!("the gang succeeded after {:.1?}", begun.elapsed());
    let log = cell.covey("h1", &["logs", "pi/0"]).unwrap();
    assert!(log.contains("4 ranks computed pi = 3.14159265"), "{log}");
}
