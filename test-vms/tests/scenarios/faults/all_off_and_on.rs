use crate::scenarios::fixture::Cell;

/// All hosts lose power right after a job was accepted. After the restart every host has a new address, and the cell
/// has its previous state.
#[testing::needs(root, tools)]
#[test]
fn the_cell_survives_a_power_loss_and_new_addresses() {
    let cell = Cell::new("all-off", 5);
    let all = cell.hosts().unwrap();
    let web = cell.web_job("web", 5);
    cell.run("h3", &web);
    let before = cell.wait_running("h3", "web", 5, &all);
    let next = cell.web_job("next", 3);

    cell.submit("h4", &next);
    all.iter().for_each(|host| cell.crash(host).unwrap());
    for (host, number) in all.iter().zip(1..) {
        cell.power_on(host, Some(format!("10.77.9.{number}").parse().unwrap())).unwrap();
    }
    all.iter().for_each(|host| cell.start_agent(host).unwrap());

    for host in &all {
        cell.wait_settled(host, &all);
        for node in cell.nodes(host).unwrap() {
            assert!(node["addr"].as_str().unwrap().starts_with("10.77.9."), "{node}");
        }
    }
    let after = cell.wait_running("h1", "web", 5, &all);
    for (index, was) in &before {
        assert!(after[index].generation >= was.generation, "generations never decrease");
    }
    cell.wait_running("h5", "next", 3, &all);
    cell.covey("h4", &["stop", "next"]).unwrap();
    cell.wait_containers("h2", "web", 5);
}
