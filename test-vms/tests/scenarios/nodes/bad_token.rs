use std::fs;

use crate::scenarios::fixture::Cell;

/// A node cannot join with a token that is invalid, belongs to another cell, has been used up, or is for users. The
/// agent's log names the reason.
#[testing::needs(root, tools)]
#[test]
fn a_node_joins_only_with_a_valid_token() {
    let cell = Cell::new("bad-token", 1);
    let other = cell.hosts().unwrap();
    assert_eq!(other, ["h1"]);
    // Another cell, with its own tokens.
    cell.add_host("h2").unwrap();
    cell.start_agent("h2").unwrap();
    cell.add_host("h3").unwrap();

    let refused = |token: &str| {
        let log = cell.dir("h3").join("agent.log");
        let read = || fs::read_to_string(&log).unwrap_or_default();
        let before = read().len();
        cell.start_and_join("h3", "h1", token).unwrap();
        cell.wait("the agent ends", || match cell.agent_pid("h3").unwrap() {
            None => Ok(()),
            Some(pid) => Err(format!("{pid} runs")),
        });
        read()[before..].to_owned()
    };
    let none = refused("covey1.nonsense");
    assert!(none.contains("token"), "{none}");
    let foreign = refused(&cell.create_token("h2", 1).unwrap());
    assert!(foreign.contains("cell") && !foreign.contains("panicked"), "{foreign}");

    let once = cell.create_token("h1", 1).unwrap();
    cell.add_host("h4").unwrap();
    cell.start_and_join("h4", "h1", &once).unwrap();
    cell.wait_alive("h1", &["h1", "h4"]);
    let used_up = refused(&once);
    assert!(used_up.contains("used up"), "{used_up}");

    let for_people = cell.json("h1", &["token", "--role", "user", "--name", "eve"]).unwrap();
    let wrong_role = refused(for_people["token"].as_str().unwrap());
    assert!(wrong_role.contains("covey login"), "{wrong_role}");

    // With a valid token the node joins, despite the earlier attempts.
    cell.start_and_join("h3", "h1", &cell.create_token("h1", 1).unwrap()).unwrap();
    cell.wait_alive("h1", &["h1", "h3", "h4"]);
}
