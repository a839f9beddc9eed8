use crate::scenarios::fixture::{Cell, names};

/// Five hosts form a cell with a token. All nodes see the same members, and a sixth host can join.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn five_hosts_form_one_cell() {
    let cell = Cell::new("form", 5);
    let five = names(&["h1", "h2", "h3", "h4", "h5"]);
    let placer = cell.placer("h1");
    for host in &five {
        // Every node reports the same addresses, racks, placer and voters.
        assert_eq!(cell.placer(host), placer);
        cell.wait_settled(host, &five);
        for node in cell.nodes(host).unwrap() {
            let name = node["name"].as_str().unwrap();
            let number: usize = name[1..].parse().unwrap();
            assert_eq!(node["addr"], format!("10.77.0.{number}:7411"));
            assert_eq!(node["labels"]["rack"], format!("r{}", (number - 1) % 3 + 1));
        }
    }

    cell.add("h6").unwrap();
    let six = names(&["h1", "h2", "h3", "h4", "h5", "h6"]);
    // Five voters are enough for a cell of any size.
    cell.wait_settled("h2", &six);
    cell.wait_settled("h6", &six);

    // No command shows the hashes of the keys. A node's id is the beginning of its hash.
    let ledger = cell.dir(&placer).join("data/ledger.redb");
    for node in cell.nodes(&placer).unwrap() {
        let id = node["id"].as_str().unwrap();
        let file = ledger.display();
        cell.wait(&format!("the ledger has the key of {id}"), || {
            let found = cell.run_script(&placer, &format!("grep -ao 'key_hash...{id}' {file} || true"));
            if found.is_empty() { Err(found) } else { Ok(()) }
        });
    }
}
