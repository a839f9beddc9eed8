//! `freeze`, `thaw` and `replay`, with a real agent and real containers. Needs root.

use std::{fs, os::unix::fs::MetadataExt};

use crate::{support::node::Node, whatif::assert_says};

const WEB: &str = "name = 'web'\n[task]\nimage = 'file:///bin/busybox'\ncommand = ['/busybox', 'sleep', '999']\n\
                   grace = '100ms'\nsettle = '100ms'\nenv = { PASSWORD = 's3cret' }\n";
const TICK: &str = "name = 'tick'\nkind = 'batch'\nschedule = '@every 1s'\n[task]\nimage = 'file:///bin/busybox'\n\
                    command = ['/busybox', 'true']\n";

#[test]
fn each_screen_says_that_the_cell_is_frozen_and_commands_work() {
    let node = Node::start("cpu=2,memory=1GiB");
    node.run_job(WEB);
    assert_says(&node, "freeze --for 0s", "from a second to a year");
    assert_says(&node, "freeze", "the cell is frozen until `covey thaw`");
    let screens = "jobs,job web,tasks,task web/0,nodes,why,why web,why web/0,cell,doctor,usage,top -n 1,events,endpoints,\
                   history web,image ls,volume ls,secret ls,quota ls,user ls,audit,advise,whatif more web";
    for screen in screens.split(',') {
        let text = String::from_utf8(node.covey(&screen.split(' ').collect::<Vec<_>>()).stdout).unwrap();
        assert_eq!(text.matches("note: the cell is frozen by root").count(), 1, "{screen}:\n{text}");
    }
    let file = node.dir.path().join("web.toml");
    fs::write(&file, WEB).unwrap();
    for words in [["diff", file.to_str().unwrap()], ["logs", "web"], ["logs", "web/0"]] {
        let notes = String::from_utf8(node.covey(&words).stderr).unwrap();
        assert_eq!(notes.matches("note: the cell is frozen by root").count(), 1, "{words:?}:\n{notes}");
    }
    assert_eq!(node.json(&["jobs", "--json"])["frozen"]["by"], "root");
    let token = node.covey(&["token"]);
    assert!(!String::from_utf8_lossy(&token.stdout).contains("frozen"), "programs read it");
    assert_says(&node, "scale web 2", "note: the cell is frozen");
    node.until("web/1", |task| task["state"] == "running");

    node.run_job(TICK);
    assert_says(&node, "why tick", "no runs start while the cell is frozen");
    assert_says(&node, "trigger tick --wait --timeout 60s", "tick.1 is settled");
    assert_says(&node, "freeze --for 1s", "the cell is frozen until 2");
    node.until("tick.2/0", |task| task["state"] == "succeeded");
    assert_says(&node, "events --kind thawed", "the freeze has ended at its time");
    assert_says(&node, "thaw", "the cell is not frozen");
    assert_eq!(node.json(&["jobs", "--json"]).get("frozen"), None);
}

#[test]
fn decisions_are_saved_and_replayed() {
    let node = Node::start("cpu=2,memory=1GiB");
    node.run_job(WEB);
    node.stop_job("web");
    let file = node.dir.path().join("record.zst").display().to_string();
    assert_says(&node, &format!("replay --save {file} --from none"), "none");
    assert_says(&node, &format!("replay --save {file}"), "with the decisions of");
    assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600);
    let replayed = node.covey(&["replay", &file, "web/0"]);
    let text = String::from_utf8_lossy(&replayed.stdout);
    assert!(replayed.status.success(), "{replayed:?}");
    for wanted in ["start web/0 on ", "its job was stopped", "no difference"] {
        assert!(text.contains(wanted), "{text}");
    }
    assert_says(&node, &format!("replay {file} --until 1d"), "no decision to replay");

    let bytes = fs::read(&file).unwrap();
    fs::write(&file, &bytes[..bytes.len() - 1]).unwrap();
    assert_says(&node, &format!("replay {file}"), "the rest of the file is not replayed: it is cut short");
    assert_eq!(node.covey(&["replay", &file]).status.code(), Some(1));
    fs::write(&file, "{}").unwrap();
    assert_says(&node, &format!("replay {file}"), "it is not a record of decisions");
}
