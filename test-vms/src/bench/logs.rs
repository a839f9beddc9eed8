//! A task that logs more than its log limit, as fast as it can: the throughput, the disk usage of its logs, and whether
//! the kept part is complete.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use test_vms::node::Node;
use test_vms::{Error, Result};

use crate::report::{show_at_least, show_at_most, show_check};

/// The argument that makes `covey-bench` act as the logging program; the number of GiB follows.
pub(crate) const WRITER_FLAG: &str = "--write-log";

const MIN_MB_PER_SECOND: f64 = 200.0;
/// Maximum disk usage, in percent of the log limit.
const MAX_DISK_PERCENT: f64 = 110.0;
const MIN_KEPT_PERCENT: f64 = 80.0;
const LOG_LIMIT: u64 = 16 << 20;
const LINE_BYTES: usize = 100;
/// Lines in one write(2), like a program with an output buffer.
const LINES_PER_WRITE: u64 = 600;
/// Poll interval for the disk usage: much shorter than the time in which an eighth of the limit is written.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) fn run(gib: usize) -> Result<bool> {
    let node = Node::start()?;
    let me = std::env::current_exe().map_err(Error::context("find the path of this program"))?;
    let name = me.file_name().unwrap_or_default().to_string_lossy();
    let job = format!(
        "name = \"loud\"\nkind = \"batch\"\n[task]\nimage = \"file://{}\"\ncpu = 1\nlogs = {LOG_LIMIT}\n\
         command = [\"/{name}\", \"{WRITER_FLAG}\", \"{gib}\"]\n",
        me.display()
    );
    let file = node.job_file("loud", &job)?.display().to_string();
    node.json(&["run", &file])?;
    let (until, mut most, mut looks) = (Instant::now() + TIMEOUT, 0, 0u64);
    loop {
        let task = node.json(&["task", "loud/0"])?;
        match task["state"].as_str() {
            Some("succeeded") => break,
            Some("failed") => return Err(Error::Missing(format!("the writer failed: {task}"))),
            _ if Instant::now() > until => {
                return Err(Error::Missing(format!("the writer has not finished: {task}")));
            }
            // `covey task` costs CPU time too, so it is called rarely.
            _ => {
                for _ in 0..100 {
                    most = most.max(disk_usage(&node.data().join("bundles")));
                    looks += 1;
                    sleep(POLL_INTERVAL);
                }
            }
        }
    }
    let output = node.covey(&["logs", "loud/0"]).output().map_err(Error::context("run covey logs"))?;
    let took = String::from_utf8_lossy(&output.stderr);
    let took: Duration = took
        .lines()
        .find_map(|line| line.strip_prefix("took ")?.parse().ok())
        .map(Duration::from_micros)
        .ok_or_else(|| Error::Missing(format!("the writer did not print its duration: {took}")))?;
    let bytes = line_count(gib) * LINE_BYTES as u64;
    println!(
        "  {:.1} GB written, log limit {} MiB, disk usage measured {looks} times",
        bytes as f64 / 1e9,
        LOG_LIMIT >> 20
    );
    let (kept, broken) = check_log(&output.stdout, line_count(gib));
    let percent = |bytes: u64| bytes as f64 * 100.0 / LOG_LIMIT as f64;
    Ok(show_at_least("written", bytes as f64 / 1e6 / took.as_secs_f64(), MIN_MB_PER_SECOND, "MB/s")
        & show_at_most("disk usage, maximum", percent(most), MAX_DISK_PERCENT, "% of the limit")
        & show_at_least("kept at the end", percent(kept as u64), MIN_KEPT_PERCENT, "% of the limit")
        & show_check(
            "the kept log is complete and ends with the last line",
            broken.is_none(),
            &broken.unwrap_or_default(),
        ))
}

/// The logging program, which runs in the task.
pub(crate) fn write(gib: &str) -> io::Result<()> {
    let gib = gib.parse().map_err(io::Error::other)?;
    let begun = Instant::now();
    let mut out = io::stdout().lock();
    let (mut block, mut number) = (Vec::new(), 0);
    while number < line_count(gib) {
        block.clear();
        for _ in 0..LINES_PER_WRITE {
            number += 1;
            let start = block.len();
            write!(block, "{number:020} ")?;
            block.resize(start + LINE_BYTES - 1, b'.');
            block.push(b'\n');
        }
        out.write_all(&block)?;
    }
    eprintln!("took {}", begun.elapsed().as_micros());
    Ok(())
}

/// The number of lines, rounded down to whole writes.
fn line_count(gib: usize) -> u64 {
    ((gib as u64) << 30) / LINE_BYTES as u64 / LINES_PER_WRITE * LINES_PER_WRITE
}

/// The disk usage of all log files, in bytes.
fn disk_usage(bundles: &Path) -> u64 {
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
    entries(bundles)
        .flat_map(|bundle| entries(&bundle.path().join("log")).collect::<Vec<_>>())
        .filter_map(|file| Some(file.metadata().ok()?.blocks() * 512))
        .sum()
}

/// Checks that the kept log has consecutive lines up to the last one. Returns its length in bytes, and the first
/// defect.
fn check_log(text: &[u8], last: u64) -> (usize, Option<String>) {
    // The first line may be cut, because its beginning was in a deleted segment.
    let mut lines = text.split(|byte| *byte == b'\n').skip(1).filter(|line| !line.is_empty());
    let number = |line: &[u8]| std::str::from_utf8(line.get(..20)?).ok()?.parse::<u64>().ok();
    let mut before = None;
    let broken = lines.find_map(|line| {
        let (now, expected) = (number(line), before.map(|before: u64| before + 1));
        before = now;
        (now.is_none()
            || expected.is_some_and(|expected| now != Some(expected))
            || line.len() != LINE_BYTES - 1)
            .then(|| format!("found {:?}, expected line {expected:?}", String::from_utf8_lossy(line)))
    });
    let ends = before == Some(last);
    (text.len(), broken.or_else(|| (!ends).then(|| format!("it ends with line {before:?} of {last}"))))
}
