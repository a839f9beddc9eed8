//! The cost of the history alone, for `make bench`: a node with 50 tasks records DAYS days as fast as it can, and keeps the
//! copies of two nodes like itself. It does all that the agent does, except for sending. Prints a figure on each line.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    fs,
    time::Instant,
};

use api::{
    EventRecord, JobName,
    observe::series::{SeriesCall, Span, UsageSinceCall},
};
use history::{Directory, sampler::Sampler};
use model::{ids::NodeId, job::Band};
use wire::observe::history::{Figures, Measured, Query, Subject};

const TASKS: u32 = 50;
const START_S: u64 = 1_777_852_800;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    let days: f64 = std::env::args().nth(1).ok_or("usage: history_week DAYS")?.parse()?;
    let end_s = START_S + (days * 86_400.0) as u64;
    let temp = tempfile::tempdir()?;
    let before_kib = number("status", "VmRSS:")?;
    let mut node = Directory::open(temp.path(), NodeId(1), "n1", Box::new(|| i64::MAX));
    record(&mut node, end_s)?;
    let cpu_percent = number("schedstat", "")? / 1e7 / (days * 86_400.0);
    let mut query_ms = |query: Query| {
        let begun = Instant::now();
        node.read(&query, None);
        begun.elapsed().as_secs_f64() * 1000.0
    };
    let series = |job| {
        let call = SeriesCall { span: Span::Week, job, ..SeriesCall::default() };
        Query::Series { call, start_s: end_s - 7 * 86_400, end_s }
    };
    let job = JobName { owner: Some("ann".into()), name: "service-1".into() };
    let [cell_ms, job_ms, totals_ms] =
        [series(None), series(Some(job)), Query::Totals(UsageSinceCall::default())].map(&mut query_ms);
    let memory_mib = (number("status", "VmHWM:")? - before_kib) / 1024.0;
    let bytes: u64 =
        fs::read_dir(temp.path())?.flatten().flat_map(|file| file.metadata()).map(|file| file.len()).sum();
    let disk_mib = bytes as f64 / f64::from(1 << 20) / days.min(7.0);
    println!("cpu_percent {cpu_percent}\nmemory_mib {memory_mib}\ndisk_mib {disk_mib}");
    println!("cell_ms {cell_ms}\njob_ms {job_ms}\ntotals_ms {totals_ms}");
    Ok(())
}

fn record(node: &mut Directory, end_s: u64) -> Result<()> {
    let mut sampler = Sampler::default();
    let mut slots = Vec::new();
    let mut keepers = [(NodeId(2), BTreeMap::new()), (NodeId(3), BTreeMap::new())];
    for now_s in (START_S..end_s).step_by(2) {
        slots.extend(sampler.add(now_s * 1000, (0..TASKS).map(|task| measure(task, now_s)).collect()));
        if slots.len() < 3 {
            continue;
        }
        // 2,880 events a day: each task is replaced about seven times.
        let event = EventRecord {
            seq: now_s * 1000,
            time: host::clock::rfc3339(now_s * 1000),
            kind: "exited".into(),
            owner: Some("ann".into()),
            job: Some(format!("service-{}", now_s % 7)),
            text: "killed by signal 9: it reached its memory limit; restarting in 2s".into(),
            ..EventRecord::default()
        };
        node.record(&[event], &std::mem::take(&mut slots));
        for (peer, known) in &mut keepers {
            while let Some(batch) = node.next_batch(known) {
                let received = serde_json::from_slice(&serde_json::to_vec(&batch)?)?;
                known.insert(batch.file, node.store(*peer, "peer", received, &BTreeSet::new())?);
            }
        }
        if now_s % 3_600 == 0 {
            node.expire(now_s);
        }
    }
    Ok(())
}

/// Amounts of several cores and GiB, which take the most bytes.
fn measure(task: u32, now_s: u64) -> (Subject, Measured) {
    let figures = |limit: u64| {
        let usage = limit / 200 * (100 + now_s * u64::from(task + 1) % 97);
        Figures { usage, peak: usage, reservation: limit / 10 * 9, limit }
    };
    let owner = "ann".to_string();
    let job = format!("service-{}", task / 5);
    (
        Subject { owner, job, index: task, band: Band::Production, in_alloc: false },
        Measured { slots: 1, cpu: figures(4_000), memory: figures(8 << 30) },
    )
}

/// The number after `key` in a file about this process.
fn number(file: &str, key: &str) -> Result<f64> {
    let text = fs::read_to_string(format!("/proc/self/{file}"))?;
    let rest = text.lines().find_map(|line| line.strip_prefix(key)).ok_or(key)?;
    Ok(rest.split_whitespace().next().ok_or(key)?.parse()?)
}
