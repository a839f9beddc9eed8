//! Evaluation of a large configuration: 10,000 lines in 20 files, 200 jobs.

use std::fmt::Write as _;
use std::fs;
use std::process::{Command, Stdio};
use std::time::Instant;

use test_vms::{Error, Result, binary, scratch};

use crate::report::{Row, Unit, millis};
use crate::samples::Samples;

const FILES: usize = 20;
const JOBS: usize = 200;
const LINES: usize = 10_000;
const MAX_MS: f64 = 1000.0;

pub(crate) fn run(count: usize) -> Result<Vec<Row>> {
    let dir = scratch()?;
    let mut first = String::new();
    for file in 1..FILES {
        // Each function has 13 lines.
        let functions = LINES / FILES / 13;
        let mut text = String::new();
        for n in 0..functions {
            let _ = write!(
                text,
                "def service_{file}_{n}(tag, **more):\n    env = {{}}\n    for key in [\"A\", \"B\", \"C\"]:\n        env[key] = \"%s-%s\" % (key, tag)\n    \
                 task = dict(\n        image = \"app:\" + tag,\n        env = env,\n        cpu = 0.5,\n        memory = \"256MiB\",\n        ports = \
                 [\"http\"],\n    )\n    return dict(task = merge(task, more))\n\n"
            );
        }
        write(dir.path(), &format!("part{file}.star"), &text)?;
        let names: Vec<String> = (0..functions).map(|n| format!("\"service_{file}_{n}\"")).collect();
        let _ = writeln!(first, "load(\"part{file}.star\", {})", names.join(", "));
    }
    for job in 0..JOBS {
        let file = job % (FILES - 1) + 1;
        let n = job / (FILES - 1);
        let _ =
            writeln!(first, "job(service_{file}_{n}(\"7\"), name = \"job-{job}\", count = {})", job % 5 + 1);
    }
    write(dir.path(), "all.star", &first)?;
    let mut times = Samples::default();
    for _ in 0..count {
        let begun = Instant::now();
        let output = Command::new(binary::covey()?)
            .arg("render")
            .arg(dir.path().join("all.star"))
            .arg("--json")
            .stdin(Stdio::null())
            .output()
            .map_err(|why| Error::Missing(format!("covey render: {why}")))?;
        times.push(millis(begun.elapsed()));
        let jobs = String::from_utf8_lossy(&output.stdout).matches("\"name\"").count();
        if jobs != JOBS {
            let said = String::from_utf8_lossy(&output.stderr).into_owned();
            return Err(Error::Missing(format!("{jobs} jobs instead of {JOBS}: {said}")));
        }
    }
    let what = format!("evaluation of {JOBS} jobs in 10,000 lines of Starlark, worst");
    Ok(vec![Row::new(what, times.max(), Unit::Milliseconds).at_most(MAX_MS)])
}

fn write(dir: &std::path::Path, name: &str, text: &str) -> Result<()> {
    fs::write(dir.join(name), text).map_err(|why| Error::Missing(format!("cannot write {name}: {why}")))
}
