//! `-l`: the labels of jobs.

use crate::support::node::Node;

#[testing::needs(root, tools)]
#[test]
fn verbs_act_on_the_selected_jobs_only() {
    let node = Node::start("cpu=2,memory=1GiB");
    let file = node.dir.path().join("job.toml");
    for (owner, name, team) in [("root", "a", "shop"), ("root", "b", "bank"), ("ann", "c", "shop")] {
        let job =
            format!("name = '{name}'\nlabels.team = '{team}'\nrequire = ['a=b']\ntask.image = 'hello:1'");
        std::fs::write(&file, job).unwrap();
        let run = node.covey(&["run", file.to_str().unwrap(), "--owner", owner]);
        assert!(run.status.success(), "{run:?}");
    }
    for (verb, selector, names) in [
        ("jobs", "team=shop", "ca"),
        ("tasks", "team in (bank,x),kind=service", "b"),
        ("stop", "team=shop", "a"),
        ("restart", "team!=x", "b"),
        ("rm", "team!=x", "a"),
        ("stop", "team=shop,owner=ann", "c"),
    ] {
        let list = node.json(&[verb, "-l", selector, "--json"]);
        let items = list["items"].as_array().unwrap().iter();
        let found: String = items.filter_map(|item| item["job"].as_str().or(item["name"].as_str())).collect();
        assert_eq!(found, names, "{verb}: {list}");
    }
    for (selector, code) in [("team=none", 1), ("team", 2), ("", 2)] {
        assert_eq!(node.covey(&["stop", "-l", selector]).status.code(), Some(code));
    }
}

/// The jobs stay pending, because no node satisfies their constraint.
#[testing::needs(root, tools)]
#[test]
fn a_job_with_a_volume_is_scaled_only_by_its_own_name() {
    let node = Node::start("cpu=2,memory=1GiB");
    let file = node.dir.path().join("job.toml");
    for (name, volumes) in [("db", "task.volumes = [{ name = 'data', path = '/data' }]"), ("app", "")] {
        let job =
            format!("name = '{name}'\nstack = 'shop'\nrequire = ['a=b']\ntask.image = 'hello:1'\n{volumes}");
        std::fs::write(&file, job).unwrap();
        let run = node.covey(&["run", file.to_str().unwrap()]);
        assert!(run.status.success(), "{run:?}");
    }
    let count = |name: &str| node.json(&["job", name, "--json"])["count"].clone();
    let scaled = node.covey(&["scale", "shop", "3"]);
    assert!(scaled.status.success(), "{scaled:?}");
    assert!(String::from_utf8_lossy(&scaled.stderr).contains("note: skipping db"), "{scaled:?}");
    assert_eq!(count("app"), 3);
    assert_eq!(count("db"), 1);
    let named = node.covey(&["scale", "db", "2"]);
    assert!(named.status.success(), "{named:?}");
    assert!(String::from_utf8_lossy(&named.stderr).contains("do not share their data"), "{named:?}");
    assert_eq!(count("db"), 2);
}

/// No node satisfies the jobs' constraint, so no container runs.
#[testing::needs(root, tools)]
#[test]
fn a_stack_is_stopped_started_and_removed_by_its_name() {
    let node = Node::start("cpu=2,memory=1GiB");
    let file = node.dir.path().join("job.toml");
    for (name, after) in [("db", ""), ("app", "after = ['db']")] {
        let job =
            format!("name = '{name}'\nstack = 'shop'\n{after}\nrequire = ['a=b']\ntask.image = 'hello:1'");
        std::fs::write(&file, job).unwrap();
        let run = node.covey(&["run", file.to_str().unwrap()]);
        assert!(run.status.success(), "{run:?}");
    }
    let changed = |line: &str| {
        let words: Vec<&str> = line.split(' ').chain(["--json"]).collect();
        let list = node.json(&words);
        list["items"].as_array().unwrap().iter().filter(|item| item["changed"] == true).count()
    };
    assert_eq!(changed("scale shop 2"), 2);
    assert!(!node.covey(&["stop", "db", "nope"]).status.success());
    assert_eq!(changed("stop shop"), 2);
    assert_eq!(changed("start shop"), 2);
    assert_eq!(changed("start shop"), 0);
    assert_eq!(node.json(&["job", "db", "--json"])["count"], 2);
    assert!(!node.covey(&["rm", "db"]).status.success());
    assert_eq!(changed("rm shop --wait --timeout 60s"), 2);
}
