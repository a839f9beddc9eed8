use crate::scenarios::fixture::{Cell, names};

/// A system job starts on a new node, leaves a drained one, and is updated on the others.
#[testing::needs(root, tools)]
#[test]
fn a_system_job_follows_the_nodes() {
    let cell = Cell::new("system", 2);
    let job =
        "name = 'sys'\nkind = 'system'\nupdate.watch = '1s'\n[task]\nimage = 'hello:1'\nsettle = '0s'\n";
    cell.run("h1", &cell.file("sys.toml", job));
    cell.add("h3").unwrap();
    let runs_on = |hosts: &[&str]| {
        let tasks = cell.wait_running("h1", "sys", hosts.len(), &names(hosts));
        assert!(hosts.iter().all(|host| tasks.values().any(|task| task.node == *host)));
    };
    runs_on(&["h1", "h2", "h3"]);

    cell.covey("h1", &["drain", "h2"]).unwrap();
    cell.run("h3", &cell.file("sys.toml", &format!("{job}env.A = 'b'\n")));
    runs_on(&["h1", "h3"]);
    assert_eq!(cell.containers("h2"), [] as [i64; 0]);
    let why = cell.covey("h3", &["why", "sys"]).unwrap();
    assert!(why.contains("h2 is being drained"), "{why}");
}
