//! Paths of the node that several services mount.

use compose::{Facts, OtherJob, Stack};
use serde_json::json;

use super::{Rejected, job, with};

/// Converts the services `a`, `b` … with these keys.
fn convert(services: &[&str], facts: &Facts) -> Result<Stack, Rejected> {
    let lines = services.iter().zip('a'..).map(|(keys, name)| format!("  {name}: {{ image: i, {keys} }}\n"));
    with(&[("c.yaml", &format!("services:\n{}", lines.collect::<String>()))], facts, |_| {})
}

/// For each service, in the order of their names: the service on whose node it runs, or `-`.
fn leaders(stack: &Stack) -> String {
    let mut jobs: Vec<_> = stack.jobs.iter().collect();
    jobs.sort_by_key(|job| &job.name);
    let leaders = jobs.iter().map(|job| job.document["task"]["volumes_of"].as_str().unwrap_or("-"));
    leaders.map(|name| name.trim_start_matches("shop-")).collect()
}

const WRITES: &str = "volumes: ['/srv/app:/data']";
const READS: &str = "volumes: ['/srv/app:/data:ro']";

#[test]
fn services_that_see_what_another_writes_run_on_one_node() {
    let cases: &[(&[&str], &str)] = &[
        (&[WRITES, WRITES], "aa"),
        (&[WRITES, "volumes: ['/srv/app/db/:/db:ro']"], "aa"),
        (&["volumes: ['/srv/app/db:/db']", READS], "aa"),
        // The writer starts first, because it creates the directory; but not if it waits for the reader.
        (&[READS, WRITES], "bb"),
        (&[READS, "depends_on: [a], volumes: ['/srv/app:/data']"], "aa"),
        (&["scale: 0, volumes: ['/srv/app:/data']", WRITES], "bb"),
        (&["volumes: ['/srv/a:/a']", "volumes: ['/srv/b:/b']", "volumes: ['/srv:/all:ro']"], "aaa"),
        (&["volumes: ['/srv/app:/a', './v:/v']", "volumes: ['./v:/v']", READS], "aaa"),
        (&["scale: 2, volumes: ['/srv/app:/data']"], "a"),
        // These stay apart.
        (&[READS, READS], "--"),
        (&["scale: 2, volumes: ['/srv/app:/data:ro']"], "-"),
        (&[WRITES, "volumes: ['/srv/application:/data']"], "--"),
        (&["volumes: ['/etc/localtime:/etc/localtime']"; 2], "--"),
        (&[WRITES, "deploy: { mode: global }, volumes: ['/srv/app:/data']"], "--"),
        (&[WRITES, "x-covey: { kind: system }, volumes: ['/srv/app:/data']"], "--"),
        (&[WRITES, "scale: 2, x-covey: { paths: per-node }, volumes: ['/srv/app:/data']"], "--"),
    ];
    for (services, wanted) in cases {
        assert_eq!(leaders(&convert(services, &Facts::default()).unwrap()), *wanted, "{services:?}");
    }
}

#[test]
fn a_new_service_joins_the_one_that_has_the_files() {
    let staying = |jobs: &[&str]| Facts {
        volumes: jobs.iter().map(|job| crate::held_volume(job, "host-paths")).collect(),
        ..Facts::default()
    };
    assert_eq!(leaders(&convert(&[WRITES, WRITES], &staying(&["shop-b"])).unwrap()), "bb");
    let error = convert(&[WRITES, WRITES], &staying(&["shop-a", "shop-b"])).unwrap_err().report;
    assert!(error.contains("covey volume rm JOB/0/host-paths"), "{error}");
}

/// The task of a service with this mount, converted in the directory `/home/shop`.
fn task_with(mount: &str) -> serde_json::Value {
    let volumes = "volumes: { bound: { driver_opts: { o: bind, device: $PWD/data } }, \
                   near: { driver_opts: { o: bind, device: ./data } } }";
    let text = crate::one(&format!("volumes: [{mount}]")) + volumes;
    let files = [
        ("c.yaml", text.as_str()),
        (".env", "HERE=$PWD\nDATA=$HERE/data\nFIXED=/home/shop"),
        ("data/a", "1"),
    ];
    let stack = with(&files, &Facts::default(), |input| {
        input.variables.insert("PWD".into(), "/home/shop".into());
    });
    job(&stack.unwrap(), "shop-a")["task"].clone()
}

#[test]
fn a_path_under_pwd_is_sent_like_a_relative_path() {
    for (mount, relative) in [
        ("'${BASE:-$PWD}/data:/d'", "'./data:/d'"),
        ("'$DATA:/d'", "'./data:/d'"),
        ("'$PWD/new/../data/a:/d'", "'./data/a:/d'"),
        ("'$PWD/new:/d'", "'./new:/d'"),
        ("{ type: bind, source: $PWD/data, target: /d, read_only: true }", "'./data:/d:ro'"),
        ("'bound:/d', 'bound:/e:ro'", "'./data:/d', './data:/e:ro'"),
        ("'near:/d'", "'./data:/d'"),
    ] {
        assert_eq!(task_with(mount), task_with(relative), "{mount}");
    }
}

/// Otherwise, a service would get other data depending on where its user runs `covey up`.
#[test]
fn an_absolute_path_that_happens_to_be_in_the_working_directory_refers_to_the_node() {
    for mount in ["'/home/shop/data:/d'", "'${FIXED:-$PWD}/data:/d'", "'/home/shop/data:$PWD'"] {
        assert_eq!(task_with(mount)["volumes"][0]["host"], "/home/shop/data", "{mount}");
    }
}

fn requires(constraint: &str) -> String {
    format!("{WRITES}, x-covey: {{ require: ['{constraint}'] }}")
}

#[test]
fn the_constraints_of_all_services_choose_the_node() {
    let stack = convert(&[WRITES, &requires("node=h2")], &Facts::default()).unwrap();
    assert_eq!(job(&stack, "shop-a")["require"], json!(["node=h2"]));

    for other in ["node=h2", "node != h1", "node in (h2, h3)"] {
        let error = convert(&[&requires("node=h1"), &requires(other)], &Facts::default()).unwrap_err().report;
        assert!(error.starts_with("c.yaml:3: shop-a and shop-b must run on one node"), "{error}");
        assert!(error.contains("/srv/app") && error.contains("paths: per-node"), "{error}");
    }
    for other in ["node=h1", "node!=h2", "node in (h1,h2)", "rack=r2", "kernel>=5"] {
        convert(&[&requires("node=h1"), &requires(other)], &Facts::default()).unwrap();
    }
    let error = convert(&["x-covey: { paths: own }"], &Facts::default()).unwrap_err().report;
    assert!(error.contains("use shared (the default) or per-node"), "{error}");
}

#[test]
fn two_stacks_cannot_require_different_nodes_for_one_path() {
    let existing = |keys: &str, node: Option<&str>| {
        let document = convert(&[keys], &Facts::default()).unwrap().jobs.remove(0).document;
        let other =
            OtherJob { name: "blog-a".into(), stack: "blog".into(), document, node: node.map(Into::into) };
        Facts { other_jobs: vec![other], ..Facts::default() }
    };
    let opted_out = format!("{WRITES}, x-covey: {{ require: [node=h2], paths: per-node }}");
    for facts in [existing(&requires("node=h1"), None), existing(WRITES, Some("h1"))] {
        let error = convert(&[&requires("node=h2")], &facts).unwrap_err().report;
        assert!(error.contains("blog-a of the stack blog") && error.contains("paths: per-node"), "{error}");
        convert(&[&opted_out], &facts).unwrap();
        let warns = |keys: &str| {
            let stack = convert(&[keys], &facts).unwrap();
            stack.jobs[0].remarks.iter().any(|remark| remark.text.contains("also mounts /srv/app"))
        };
        assert!(warns(WRITES) && !warns(&requires("node=h1")));
    }
    // The first stack can still be run again after the second one has opted out.
    convert(&[&requires("node=h1")], &existing(&opted_out, Some("h2"))).unwrap();
}

#[test]
fn folders_with_similar_names_get_separate_volumes_and_keep_them() {
    let first = "volumes: ['./a/b:/x']";
    let second = "volumes: ['./a-b:/x']";
    let volume_of = |stack: &Stack, name: &str| {
        job(stack, name)["task"]["volumes"][0]["name"].as_str().unwrap().to_owned()
    };
    let both = convert(&[first, second], &Facts::default()).unwrap();
    let distinct = volume_of(&both, "shop-b");
    assert_eq!(volume_of(&both, "shop-a"), "dir-a-b");
    assert!(distinct.starts_with("dir-a-b-"), "{distinct}");

    let held = Facts { volumes: vec![crate::held_volume("shop-a", &distinct)], ..Facts::default() };
    assert_eq!(volume_of(&convert(&[second], &held).unwrap(), "shop-a"), distinct);

    let task = json!({"volumes": [{"name": "dir-a-b", "path": "/x"}]});
    let deployed = Facts { deployed_tasks: [("shop-b".to_owned(), task)].into(), ..Facts::default() };
    let error = convert(&[first, second], &deployed).unwrap_err().report;
    assert!(error.contains("./a-b and another mount would be the same volume"), "{error}");
}
