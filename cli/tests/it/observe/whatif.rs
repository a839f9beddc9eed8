//! `why`, `whatif`, `set` and the deadline of a drain, with a real agent and real containers. Needs root.

use std::os::unix::fs::MetadataExt;

use serde_json::json;

use super::simulate;
use crate::support::node::Node;

fn job(name: &str, priority: u32) -> String {
    format!(
        "name = \"{name}\"\npriority = {priority}\n[task]\nimage = \"file:///bin/busybox\"\ncommand = [\"/busybox\", \"sleep\", \"999\"]\n\
         grace = \"100ms\"\nsettle = \"100ms\"\nresources = {{ gpu = 2 }}\nenv = {{ PASSWORD = \"secret\" }}\n"
    )
}

fn says(node: &Node, line: &str) -> String {
    let done = node.covey(&line.split(' ').collect::<Vec<_>>());
    String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned()
}

#[track_caller]
pub(crate) fn assert_says(node: &Node, line: &str, wanted: &str) {
    let said = says(node, line);
    assert!(said.contains(wanted), "covey {line}:\n{said}");
}

#[testing::needs(root, tools)]
#[test]
fn questions_have_no_effect_and_the_first_fix_works_without_the_file() {
    let node = Node::start("cpu=2,memory=1GiB,gpu=3");
    node.run_job(&job("low", 110));
    let pid = node.task("low/0")["pid"].clone();
    let file = node.dir.path().join("web.toml").to_str().unwrap().to_owned();
    std::fs::write(&file, job("web", 150)).unwrap();

    assert_eq!(node.json(&["whatif", "run", &file, "--json"])["tasks"][0]["evicted_by"], "root/web/0");
    assert_eq!(node.json(&["diff", &file, "--json"])["jobs"][0]["tasks"][0]["evicts"], json!(["root/low/0"]));
    assert_says(&node, &format!("run {file} --dry-run"), "web/0 would evict low/0");
    assert_says(&node, &format!("whatif more {file}"), "0 more tasks fit; 1 by evicting 1 of lower priority");
    assert_says(&node, "whatif crash os=none", "no node has the label os=none");
    assert_says(
        &node,
        &format!("whatif crash {}", node.task("low/0")["node"].as_str().unwrap()),
        "majority of its voters",
    );
    assert_says(&node, "why --fit", "gpu=3");
    assert_says(&node, "whatif more web", "there is no job");

    assert_says(&node, &format!("run {file} --set priority=110"), "created");
    assert_eq!(node.json(&["whatif", "add", "--json"])["tasks"][0]["to"], "new#1");
    assert_says(&node, "set web priority=111 --dry-run", "web/0 would evict low/0");
    assert_says(&node, "set web task.memory=lots", "task.memory=lots: ");
    assert!(!says(&node, "why web").contains("has no ports"));
    assert_says(&node, "set web name=other", "the name of a job cannot change");
    assert_eq!(
        node.json(&["why", "web/0", "--json"])["fixes"][0]["command"],
        "covey set web task.resources.gpu=1"
    );
    assert_says(&node, "set web task.resources.gpu=1 --wait --timeout 60s", "changed web v1 → v2");
    assert_says(&node, "exec web/0 -- /busybox env", "PASSWORD=secret\n");
    assert_eq!(node.task("low/0")["pid"], pid);

    assert_says(&node, "stop web", "stopping");
    assert_says(&node, "set web task.resources.gpu=2", "changed web, which stays stopped");
    assert_eq!(node.json(&["show", "web", "--json"])["state"], "stopped");

    let file = file.replace(".toml", ".star");
    std::fs::write(&file, "job(name = 'idle', count = 0, task = dict(image = 'file:///bin/busybox'))\n")
        .unwrap();
    assert_says(&node, &format!("run {file} --owner shop"), "created idle");
    assert_says(&node, &format!("diff {file} --owner shop"), "shop/idle v1 is unchanged");
    assert_says(&node, "set shop/idle task.memory=32MiB", "v1 → v2");
    assert_says(&node, "job shop/idle", "web.star");
    assert_says(&node, "job idle", "did you mean shop/idle?");
    assert_says(&node, "events shop/idle", "from version 1 to 2");
    assert_says(&node, "set shop/idle memory=1GiB", "task.memory");
    assert_says(&node, "token --role user --name shop", "`shop` is a team");
    assert_says(&node, "token --name ann", "covey user add ann");
    assert_says(&node, "quota set shop batch memory=512", "`memory=512` needs a unit");
}

#[testing::needs(root, tools)]
#[test]
fn a_drain_says_what_blocks_it_and_ends_that_at_its_deadline() {
    let node = Node::start("cpu=2,memory=1GiB,gpu=3");
    node.run_job(&job("web", 150));
    let name = node.task("web/0")["node"].as_str().unwrap().to_owned();
    assert_says(&node, &format!("drain {name} --deadline 1h"), "web/0 cannot leave");
    assert_says(&node, "nodes", &format!("any task still on {name} is stopped in "));
    assert_eq!(node.task("web/0")["state"], "running");
    assert_says(&node, &format!("drain {name} --deadline 300ms"), "is stopped");
    node.until("web/0", |task| task["state"] == "pending");
    assert_says(&node, &format!("undrain {name}"), "accepts tasks again");
    node.until("web/0", |task| task["state"] == "running");
}

#[testing::needs(root, tools)]
#[test]
fn a_snapshot_answers_as_the_cell_did() {
    let node = Node::start("cpu=2,memory=1GiB,gpu=3");
    node.run_job(&job("low", 110));
    assert_says(&node, "scale low 2", "scaled");
    let [file, saved] =
        ["web.toml", "cell.json"].map(|name| node.dir.path().join(name).display().to_string());
    std::fs::write(&file, job("web", 150)).unwrap();
    assert_says(&node, &format!("snapshot save {saved}"), "(nodes: 1, jobs: 1, tasks: 1)");
    let member = &node.json(&["nodes", "--json"])["items"][0];
    let text = std::fs::read_to_string(&saved).unwrap();
    assert!(["id", "addr"].iter().all(|key| !text.contains(member[key].as_str().unwrap())), "{text}");
    assert_eq!(std::fs::metadata(&saved).unwrap().mode() & 0o777, 0o600);
    let questions = [format!("run {file}"), "add".into(), "more low".into(), "crash os=linux".into()];
    let answers = questions.each_ref().map(|question| says(&node, &format!("whatif {question}")));
    node.stop_job("low");
    for (question, answer) in questions.iter().zip(answers) {
        assert_eq!(says(&node, &format!("whatif {question} --snapshot {saved}")), answer);
    }
    let as_it_is = format!("whatif --snapshot {saved}");
    assert_says(&node, &as_it_is, "1 now, 1 then");
    let packing = simulate(&["placement", "--snapshot", &saved]);
    assert_eq!([&packing["placed"], &packing["pending"]], [1, 1]);

    let text = std::fs::read_to_string(&saved).unwrap();
    std::fs::write(&saved, &text[..text.len() / 2]).unwrap();
    assert_says(&node, &as_it_is, "is not a complete snapshot");
    std::fs::write(&saved, text.replace("\"format\":2", "\"format\":3")).unwrap();
    assert_says(&node, &as_it_is, "newer format");
}

#[testing::needs(root, tools)]
#[test]
fn a_diff_of_too_many_tasks_is_refused_before_its_answer_is_made() {
    let node = Node::start("cpu=2,memory=1GiB,gpu=3");
    let file = |number: u32| {
        let path = node.dir.path().join(format!("j{number}.toml"));
        let zone = "z".repeat(240);
        let head = format!("count = 10000\nrequire = [\"zone in (a{zone},b{zone})\"]\n");
        std::fs::write(&path, head + &job(&format!("j{number}"), 150)).unwrap();
        path.to_str().unwrap().to_owned()
    };
    assert_says(&node, &format!("diff {} {}", file(0), file(1)), "too many tasks for one response");
}
