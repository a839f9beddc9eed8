//! The cell reports how many nodes it can lose, and the report can be relied on.

use crate::scenarios::fixture::Cell;

/// The placer's host loses power as soon as a new cell of three reports that it can lose a node.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_new_cell_survives_the_loss_of_its_placer_as_soon_as_it_says_so() {
    let cell = Cell::new("tolerance", 1);
    let alone = cell.json("h1", &["cell"]).unwrap();
    assert!(alone["tolerance"]["now"] == 0 && alone["tolerance"]["allowed"] == 0, "{alone}");

    // `Lab::add` would wait for the cell to settle, and so miss the first moment.
    let token = cell.create_token("h1", 2).unwrap();
    for host in ["h2", "h3"] {
        cell.add_host(host).unwrap();
        cell.start_and_join(host, "h1", &token).unwrap();
    }
    let placer = cell.wait("the cell can lose a node", || {
        let report = cell.json("h1", &["cell"]).map_err(|why| why.to_string())?;
        let placer = report["placer"].as_str().filter(|_| report["tolerance"]["now"] == 1);
        placer.map(str::to_owned).ok_or_else(|| report.to_string())
    });
    cell.crash(&placer).unwrap();

    let rest = cell.others(&[&placer]);
    cell.submit(&rest[0], &cell.web_job("web", 2));
    cell.wait_running(&rest[1], "web", 2, &rest);
    cell.wait_settled(&rest[0], &rest);
    let reduced = "no node right now (its size allows 1)";
    let down = format!("{placer} is down");
    for command in ["covey cell", "covey cell doctor || true"] {
        cell.wait(&format!("`{command}` says why the cell can lose no other node"), || {
            let text = cell.run_script(&rest[0], command);
            if text.contains(reduced) && text.contains(&down) { Ok(()) } else { Err(text) }
        });
    }

    // The new node needs a certificate from the new placer, and then takes over the vote of the dead node.
    cell.add("h4").unwrap();
    assert_eq!(cell.wait_tolerance("h4").unwrap(), 1);
}

/// `covey join` returns only when the cell has the fault tolerance that its new size allows.
#[testing::needs(root, tools)]
#[test]
fn join_waits_for_the_tolerance_of_the_new_size() {
    let cell = Cell::new("tolerance-join", 2);
    cell.add_host("h3").unwrap();
    cell.give_own_files("h3").unwrap();
    let address = cell.nodes("h1").unwrap()[0]["addr"].as_str().unwrap().to_owned();
    let token = cell.create_token("h1", 1).unwrap();
    let said = cell.covey("h3", &["join", &address, "--token", &token]).unwrap();
    assert!(said.contains("The cell can lose 1 node right now."), "{said}");
}
