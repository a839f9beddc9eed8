use crate::scenarios::fixture::Cell;

/// A node can receive packets but not send them. The cell continues to work, and the node recovers when the
/// fault is removed.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_node_that_cannot_send_does_not_block_the_cell() {
    goes_on("one-way", true);
}

/// A node can send packets but not receive them.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_node_that_cannot_receive_does_not_block_the_cell() {
    goes_on("deaf", false);
}

/// Cuts the placer off in one direction.
fn goes_on(name: &str, is_mute: bool) {
    let cell = Cell::new(name, 5);
    let all = cell.hosts().unwrap();
    let web = cell.web_job("web", 5);
    cell.run("h1", &web);
    let cut = cell.placer("h1");
    let rest = cell.others(&[&cut]);
    let others: Vec<&str> = rest.iter().map(String::as_str).collect();
    match is_mute {
        true => cell.cut(&[&cut], &others, true).unwrap(),
        false => cell.cut(&others, &[&cut], true).unwrap(),
    }

    // Another node must become the placer.
    let next = cell.web_job("next", 4);
    cell.submit(&rest[0], &next);
    cell.wait_running(&rest[0], "next", 4, &rest);
    cell.wait_running(&rest[1], "web", 5, &rest);
    assert_ne!(cell.placer(&rest[2]), cut);

    cell.heal().unwrap();
    cell.wait_settled(&cut, &all);
    cell.wait("no task runs twice", || {
        let running: usize = all.iter().map(|host| cell.containers(host).len()).sum();
        if running == 9 { Ok(()) } else { Err(format!("{running} containers")) }
    });
}
