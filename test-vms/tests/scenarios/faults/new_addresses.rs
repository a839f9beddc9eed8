use crate::scenarios::fixture::Cell;

/// A new router gives every host another address, and no node knows those of the others.
#[testing::needs(root, tools)]
#[test]
fn one_command_heals_a_cell_whose_nodes_all_have_new_addresses() {
    let cell = Cell::new("new-addresses", 3);
    let all = cell.hosts().unwrap();
    all.iter().for_each(|host| cell.crash(host).unwrap());
    for (host, number) in all.iter().zip(1..) {
        cell.power_on(host, Some(format!("10.77.9.{number}").parse().unwrap())).unwrap();
        cell.start_agent_without_seeds(host).unwrap();
    }
    let advice = cell.run_script("h1", "covey cell doctor 2>&1 || true");
    let reach = advice.find("covey node reach").unwrap_or_else(|| panic!("{advice}"));
    for destructive in ["covey node rm", "covey cell recover"] {
        assert!(advice.find(destructive).is_none_or(|at| reach < at), "{advice}");
    }

    // The list may include the node's own address.
    let said = cell.covey("h1", &["node", "reach", "10.77.9.1", "10.77.9.2", "10.77.9.3:7411"]).unwrap();
    assert!(said.contains("h2 is at 10.77.9.2:7411") && said.contains("h3 is at 10.77.9.3:7411"), "{said}");
    all.iter().for_each(|host| cell.wait_settled(host, &all));

    // A change commits, and the mesh connects the two nodes that were told nothing.
    let task = cell.start_on("h3", "web", "");
    let fetch =
        format!("curl -sS --noproxy '*' -m 2 -o /dev/null http://{}/ && echo reached || true", task.http());
    cell.wait("h2 reaches the task on h3", || {
        let said = cell.run_script("h2", &fetch);
        if said.contains("reached") { Ok(()) } else { Err(said) }
    });
}
