//! What this version does with the files of an earlier major version. Needs root.

use std::{fs, process::Command};

use serde_json::json;

use crate::{access::done, cell::text, support::command};

#[testing::needs(root, tools)]
#[test]
fn a_data_directory_of_an_earlier_major_version_is_refused_and_left_as_it_is() {
    let remark = "(its cell has ledger level 9, so a downgrade is not possible)";
    for (version, format) in [
        ("0.1.0", json!({"format": 1, "written_by": "covey 0.1.0"})),
        ("1.0.0", json!({"format": 2, "written_by": format!("covey 1.0.0 {remark}"), "ledger_level": 9})),
    ] {
        let temp = tempfile::tempdir().unwrap();
        let data = temp.path().join("data");
        fs::create_dir_all(data.join("binaries")).unwrap();
        fs::write(data.join("format"), format.to_string()).unwrap();
        // An agent that looked at these files would quarantine or rewrite them.
        for name in ["lock", "identity.json", "ledger.redb", "agent.redb", "binaries/choice.json"] {
            fs::write(data.join(name), "old").unwrap();
        }
        let listing = || {
            let mut find = Command::new("find");
            find.arg(&data).args(["-printf", "%p %m %s %T@ %C@\\n"]);
            done(find)
        };
        let before = listing();
        let mut agent = command(temp.path(), &["agent", "--listen", "127.0.0.1:0", "--data"]);
        let said = text(&agent.arg(&data).output().unwrap());
        let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            said.starts_with("Some(1)") && said.contains(&format!("written by covey {version},")),
            "{said}"
        );
        assert_eq!(listing(), before);
    }
}
