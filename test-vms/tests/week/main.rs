//! `make week`: a stranger's first minutes with the README, and a team's week, each step by the commands of its documentation.
//!
//! The arguments `readme` and `week` select a part. `COVEY` is the binary, with `covey-lab` beside it.
//! With a package in `COVEY_PACKAGE` the hosts are virtual machines with Debian, else namespaces. `COVEY_LAB` names the lab.
//! After a failure the lab stays, until the next run or `covey-lab --name week down`.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::print_stdout)]

mod clients;
mod days;
mod team;

use std::env;

use team::{LARGE, Team};

/// A first application that needs no registry.
const COMPOSE: &str = "name: shop\nservices:\n  web: { image: 'hello:1', ports: ['8080:8080'] }\n";

fn main() {
    let parts: Vec<String> = env::args().skip(1).collect();
    assert!(parts.iter().all(|part| part == "readme" || part == "week"), "the parts are readme and week");
    let mut tables = String::new();
    for (name, part) in [("readme", readme as fn(&Team)), ("week", days::week)] {
        if parts.is_empty() || parts.iter().any(|part| part == name) {
            let team = Team::new();
            part(&team);
            tables += &team.end();
        }
    }
    println!("{tables}\npassed");
}

/// The first running service on one machine, and on three.
fn readme(team: &Team) {
    team.write("compose.yaml", COMPOSE);
    team.step("README, one machine (goal: 2 minutes)");
    team.add("h2", LARGE);
    let join = team.init("h2");
    team.run("h2", "covey run compose.yaml --wait");
    team.until("the service answers", || clients::answers(team, "h2", 8080));

    team.step("README, two more (goal: 5 minutes with the first)");
    for host in ["h3", "h4"] {
        team.add(host, LARGE);
        team.join(host, &join);
    }
    team.run("h2", "covey scale shop-web 3");
    team.until("the service runs on three nodes", || team.nodes_of("h4", "shop-web").len() == 3);
    team.until("each node answers", || ["h3", "h4"].iter().all(|host| clients::answers(team, host, 8080)));
}
