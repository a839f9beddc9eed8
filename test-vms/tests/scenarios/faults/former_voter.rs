use crate::scenarios::fixture::Cell;

fn voters(cell: &Cell, seen_by: &str) -> test_vms::Result<Vec<String>> {
    let nodes = cell.nodes(seen_by)?;
    let voters = nodes.iter().filter(|node| node["voter"] == true);
    Ok(voters.map(|node| node["name"].as_str().unwrap().to_owned()).collect())
}

/// A voter is replaced while it is off, and the placer changes. After its return, the node follows the new placer, and deletes
/// the authority's key like any other former voter.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_voter_that_was_replaced_while_it_was_off_learns_that() {
    let cell = Cell::new("former-voter", 4);
    let old_placer = cell.placer("h1");
    let former = voters(&cell, "h1").unwrap().into_iter().find(|voter| *voter != old_placer).unwrap();
    let rest = cell.others(&[&former]);
    cell.crash(&former).unwrap();
    cell.wait_settled(&old_placer, &rest);

    cell.kill_agent(&old_placer).unwrap();
    let witness = cell.others(&[&former, &old_placer]).remove(0);
    cell.wait("another node is the placer", || {
        if cell.placer(&witness) == old_placer { Err(old_placer.clone()) } else { Ok(()) }
    });
    cell.start_agent(&old_placer).unwrap();
    cell.wait_settled(&witness, &rest);

    // A drained node votes only if there are too few others, so it does not simply get its vote back.
    cell.covey(&old_placer, &["node", "drain", &former]).unwrap();
    cell.boot(&former, None).unwrap();
    cell.wait("the former voter names the placer and the voters", || {
        let show = |host| cell.run_script(host, "covey cell show | grep -E 'placer|voters' || true");
        let seen = show(&former);
        if seen == show(&witness) { Ok(()) } else { Err(seen) }
    });
    cell.wait("the former voter has deleted the authority's key", || {
        let key = cell.dir(&former).join("data/authority.json");
        let left = cell.run_script(&former, &format!("ls {} || true", key.display()));
        if left.is_empty() { Ok(()) } else { Err(left) }
    });
}
