//! `test-vms/traces/convert.py`, on small files in the formats of the public traces.

use std::{fs, process::Command};

use super::Scratch;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/traces/convert.py");

/// Runs the script in the directory, and returns its output.
fn convert(scratch: &Scratch, args: &[&str]) -> String {
    let output =
        Command::new("python3").arg(SCRIPT).args(args).current_dir(scratch.0.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Converts a usage trace, checks that `covey-lab` reads the result, and returns its rows.
fn usage_rows(scratch: &Scratch, args: &[&str]) -> Vec<String> {
    let text = convert(scratch, args);
    let done = scratch.covey_lab(&["simulate", "overcommit", "--trace", &scratch.file("trace.csv", &text)]);
    assert_eq!(done.code, Some(0), "{done:?}");
    text.lines().skip(1).map(str::to_owned).collect()
}

#[test]
fn only_google_jobs_with_all_ten_days_are_converted() {
    let scratch = Scratch::new();
    scratch.file("vm_11_1", "90 90\n");
    for day in 1..=10 {
        scratch.file(&format!("vm_22_{day}"), &format!("{day}.55 25\n7 120\n"));
    }
    let rows = usage_rows(&scratch, &["google", "."]);
    assert_eq!(rows.len(), 20);
    assert_eq!(rows[1], "300,n000,vm0000,production,1000,70,4096,4096");
    assert_eq!(rows[18], "777600,n000,vm0000,production,1000,105,4096,1024");
}

#[test]
fn bitbrains_machines_are_aligned_in_time_and_left_out_while_they_are_off() {
    let scratch = Scratch::new();
    let head = "Timestamp [ms];\tCPU cores;\tCPU capacity provisioned [MHZ];\tCPU usage [MHZ];\tCPU usage [%];\t\
                Memory capacity provisioned [KB];\tMemory usage [KB];\tDisk read throughput [KB/s]\n";
    let on = "2;\t5200.0;\t650.0;\t12.5;\t2097152.0;\t524288.5;\t0.0";
    let off = "0;\t0.0;\t0.0;\t0.0;\t0.0;\t0.0;\t0.0";
    scratch.file("9.csv", &format!("{head}1375308176;\t{on}\n1375308476;\t{off}\n"));
    scratch.file("10.csv", &format!("{head}1375308470;\t{on}\n1375394576;\t{on}\n"));
    assert_eq!(
        usage_rows(&scratch, &["bitbrains", ".", "--days", "1", "--tasks-per-node", "1"]),
        ["0,n000,vm0000,production,2000,250,2048,512", "300,n001,vm0001,production,2000,250,2048,512"]
    );
}

#[test]
fn planetlab_machines_are_chosen_in_the_order_of_their_names() {
    let scratch = Scratch::new();
    fs::create_dir(scratch.0.path().join("day")).unwrap();
    for (name, percent) in [("d", "4"), ("c", "3"), ("b", "2"), ("a", "1")] {
        scratch.file(&format!("day/{name}"), percent);
    }
    assert_eq!(
        usage_rows(&scratch, &["planetlab", "day", "--skip", "1", "--tasks", "2"]),
        ["0,n000,vm0000,production,1000,20,1024,512", "0,n000,vm0001,batch,1000,30,1024,512"]
    );
}

#[test]
fn openb_counts_gpus_in_thousandths() {
    let scratch = Scratch::new();
    scratch.file("nodes", "sn,cpu_milli,memory_mib,gpu,model\nplain,32000,1024,0,\nlarge,96000,4096,8,G2\n");
    scratch.file("pods", "name,cpu_milli,memory_mib,num_gpu,gpu_milli,qos\ntrain,4000,512,2,1000,BE\n");
    let nodes = convert(&scratch, &["openb-nodes", "nodes"]);
    let tasks = convert(&scratch, &["openb-tasks", "pods"]);
    assert!(nodes.ends_with("\nplain,32000,1024,0,none\nlarge,96000,4096,8000,G2\n"), "{nodes}");
    assert!(tasks.ends_with("\ntrain,4000,512,2000,free,0\n"), "{tasks}");
}
