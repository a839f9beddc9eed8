//! `covey-lab simulate overcommit`.

use serde_json::Value;

use super::{Finished, Scratch};

const HEAD: &str = "time_s,node,task,band,cpu_limit_milli,cpu_milli,memory_limit_mib,memory_mib\n";

fn simulate(trace: &str, more: &[&str]) -> (Scratch, Finished) {
    let scratch = Scratch::new();
    let file = scratch.file("trace.csv", trace);
    let args = [&["simulate", "overcommit", "--trace", &file], more].concat();
    let done = scratch.covey_lab(&args);
    (scratch, done)
}

/// Two tasks that use a tenth of their limits for six hours.
fn trace() -> String {
    let row = |n: u32| {
        let time = n / 2 * 300;
        let task = n % 2;
        format!("{time},n1,web/{task},production,1000,{},1000,100\n", 100 + n % 7)
    };
    HEAD.to_owned() + &(0..144).map(row).collect::<String>()
}

#[test]
fn there_is_a_row_for_each_policy_and_resource() {
    let (_scratch, done) = simulate(&trace(), &["--horizon", "1h", "--json"]);
    let document = done.json();
    assert_eq!((done.code, &document["rows"], &document["nodes"]), (Some(0), &144.into(), &1.into()));
    let rows = document["items"].as_array().unwrap();
    let of = |policy: &str, resource: &str| -> &Value {
        let wanted = |row: &&Value| row["policy"] == policy && row["resource"] == resource;
        rows.iter().find(wanted).unwrap_or_else(|| panic!("{policy} {resource}: {document}"))
    };
    for policy in ["covey", "limit", "borg-default", "rc-like", "n-sigma", "max", "const", "oracle"] {
        for resource in ["cpu", "memory"] {
            let row = of(policy, resource);
            let saved = row["savings_ratio"].as_f64().unwrap();
            assert!((0.0..=1.0).contains(&saved) && row["samples"] == 72, "{row}");
        }
    }
    assert_eq!(of("limit", "cpu")["savings_ratio"], 0.0);
    let oracle = of("oracle", "memory")["savings_ratio"].as_f64().unwrap();
    assert!((oracle - 0.9).abs() < 1e-9, "{oracle}");
}

#[test]
fn the_comparison_at_equal_risk_and_the_evictions_leave_out_the_warm_up() {
    let options = ["--policy", "covey", "--warm-up", "2h", "--equal-risk", "--evictions", "--json"];
    let (_scratch, done) = simulate(&trace(), &options);
    let document = done.json();
    assert_eq!(document["items"][0]["samples"], 48, "{document}");
    let rules = document["equal_risk"].as_array().unwrap();
    let names: Vec<&Value> = rules.iter().map(|rule| &rule["policy"]).collect();
    assert_eq!(names, ["week-peak", "week-task-peaks", "week-peak", "week-task-peaks"]);
    // The usage repeats, so the earlier peak is enough.
    assert!((rules[0]["factor"].as_f64().unwrap() - 1.0).abs() < 1e-9, "{document}");
    let outcome = &document["evictions"][0];
    assert!(outcome["gained_ratio"].as_f64().unwrap() > 0.5 && outcome["evicted_tasks"] == 0, "{outcome}");
}

#[test]
fn predictions_are_written_to_a_file() {
    let (scratch, _) = simulate(&trace(), &[]);
    let file = scratch.file("predictions.csv", "");
    let trace = scratch.file("trace.csv", &trace());
    let args = ["simulate", "overcommit", "--trace", &trace, "--policy", "max", "--predictions", &file];
    assert_eq!(scratch.covey_lab(&args).code, Some(0));
    let text = std::fs::read_to_string(&file).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!((lines[0], lines.len()), ("time_s,node,policy,predicted_peak_milli", 73));
    assert!(lines[1].starts_with("0,n1,max,"), "{}", lines[1]);
}

#[test]
fn errors_in_a_trace_have_the_line_number() {
    let good = "0,n1,web/0,production,1000,100,1000,100\n";
    let cases = [
        (format!("{HEAD}{good}300,n1,web/0,production,1000,much,1000,100\n"), "trace.csv:3: "),
        (format!("{HEAD}{good}300,n1\n"), "trace.csv:3: "),
        (format!("{HEAD}300,n1,web/0,pink,1000,100,1000,100\n"), "trace.csv:2: "),
        ("time,what\n".to_owned(), "trace.csv:1: "),
        (format!("{HEAD}{good}{good}").replacen("0,n1", "300,n1", 1), "trace.csv:3: "),
    ];
    for (trace, line) in cases {
        let (_scratch, done) = simulate(&trace, &[]);
        assert!(done.code == Some(1) && done.err.contains(line) && done.out.is_empty(), "{trace}{done:?}");
        assert!(done.err.contains("covey-lab simulate overcommit --help"), "{done:?}");
    }
    let scratch = Scratch::new();
    let done = scratch.covey_lab(&["simulate", "overcommit", "--trace", "/nonexistent/trace.csv", "--json"]);
    let error = &done.json()["error"];
    assert!(
        done.code == Some(1) && error["message"].as_str().unwrap().contains("/nonexistent/trace.csv"),
        "{done:?}"
    );
    assert!(error["hint"].as_str().unwrap().contains("CSV"), "{done:?}");
}
