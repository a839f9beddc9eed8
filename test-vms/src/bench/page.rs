//! What a reader of the page costs the agent: in a large simulated cell (the example `large_cell`), and on a real node.

use std::io::{BufRead, BufReader, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use test_vms::node::Node;
use test_vms::{Error, Result};

use crate::many::idle_job;
use crate::placement::figures;
use crate::report::{show_at_most, show_check};
use crate::usage::process_cpu;

/// Goals, in percent of a core.
const MAX_LARGE_PERCENT: f64 = 0.5;
const MAX_READER_PERCENT: f64 = 0.2;
/// The goal without a reader is 0. Two equal agents differ by up to this.
const NOISE_PERCENT: f64 = 0.05;
const TASKS: usize = 50;
/// By then the work that follows the start of an agent and of its tasks is done.
const SETTLE_TIME: Duration = Duration::from_secs(35);
const REQUEST: &str = "GET /v1/stream?of=/v1/summary HTTP/1.1\r\nHost: localhost\r\n\r\n";

/// `seconds`: the duration of each of the three measurements.
pub(crate) fn run(seconds: usize) -> Result<bool> {
    let large = figures("large_cell", &["2000", "20000", "--read", &seconds.to_string()])?;
    println!(
        "  2,000 nodes, {} tasks, one rack dead: a summary of {:.0} KB every {:.1} s takes {:.1} ms; {} reports meanwhile",
        large("running"),
        large("summary_bytes") / 1e3,
        large("refresh_ms") / 1e3,
        large("read_ms"),
        large("reports"),
    );
    let met = show_at_most(
        "one reader, large cell",
        large("read_ms") / large("refresh_ms") * 100.0,
        MAX_LARGE_PERCENT,
        "%",
    );

    let nodes = [Node::start()?, Node::start()?];
    // The node that is read starts its tasks last, so that any work left over counts against the goal.
    nodes.iter().rev().try_for_each(|node| node.run("many", &idle_job(TASKS)))?;
    sleep(SETTLE_TIME);
    let before = extra_percent(&nodes, seconds)?;
    let failed = |why| Error::Missing(format!("cannot read the stream of the agent: {why}"));
    let mut stream = UnixStream::connect(nodes[0].socket()).map_err(failed)?;
    stream.write_all(REQUEST.as_bytes()).map_err(failed)?;
    let lines = BufReader::new(stream.try_clone().map_err(failed)?).lines().map_while(std::io::Result::ok);
    let reader = spawn(|| lines.filter(|line| line.contains(&format!("\"running\":{TASKS}"))).count());
    let with_reader = extra_percent(&nodes, seconds)?;
    let was_open = !reader.is_finished();
    stream.shutdown(Shutdown::Both).map_err(failed)?;
    let summaries = reader.join().unwrap_or(0);
    println!(
        "  two agents with {TASKS} tasks each; the CPU of the one that is read, minus that of the other:"
    );
    Ok(met
        & show_check("the stream stayed open", was_open && summaries > 0, &format!("{summaries} summaries"))
        & show_check("equal before the reader", before.abs() <= NOISE_PERCENT, &format!("{before:.3} %"))
        & show_at_most("one reader", with_reader, MAX_READER_PERCENT, "%")
        & show_at_most("after it has left: 0 + noise", extra_percent(&nodes, seconds)?, NOISE_PERCENT, "%"))
}

/// How much more CPU the first agent uses than the second, in percent of a core.
fn extra_percent([first, second]: &[Node; 2], seconds: usize) -> Result<f64> {
    let ahead = || -> Result<f64> {
        Ok(process_cpu(first.agent_pid())?.as_secs_f64() - process_cpu(second.agent_pid())?.as_secs_f64())
    };
    let (begun, before) = (Instant::now(), ahead()?);
    sleep(Duration::from_secs(seconds as u64));
    Ok((ahead()? - before) * 100.0 / begun.elapsed().as_secs_f64())
}
