//! Three voters with many simulated nodes. Each mode explains which parts are real, and prints one figure a line: its name and
//! its value.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod costs;
#[allow(dead_code)]
#[path = "../../core/tests/place/models.rs"]
mod models;
mod node;
mod voter;
mod whole_path;

use gossip::peer::Members;

const NODE_CORES: u64 = 12;
const USAGE: &str = "usage: many_agents costs NODES | whole-path NODES TASKS";

fn main() {
    agent_node::machine::limits::prepare();
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let number = |text: &str| text.parse::<usize>().expect(USAGE);
    match args[..] {
        ["costs", nodes] => costs::run(number(nodes)),
        ["whole-path", nodes, tasks] => whole_path::run(number(nodes), number(tasks)),
        _ => panic!("{USAGE}"),
    }
}
