//! Scrapes the tasks that an update's gate evaluates, and reports the metric values to the node's core.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use agent_core::{
    event::{Event, RunId},
    eviction::snapshot::GateSource,
    metrics::gate::Meter,
};
use agent_member::node_handle::NodeHandle;
use host::{clock, ticks::tick};
use tokio::task::{JoinSet, spawn_blocking};

use crate::{
    eviction::Snapshots,
    health::scrape::{AddressOf, scrape},
};

const READ_INTERVAL: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of concurrent scrapes, which limits the memory used for responses.
const MAX_AT_ONCE: usize = 8;

/// A run, its new value if there is one, and the meter for the next reading.
type Measured = (RunId, Option<Result<i64, String>>, Option<Meter>);

/// Runs until the node's loop ends.
pub async fn run(tasks: Snapshots, address_of: AddressOf, node: NodeHandle) {
    let mut meters: BTreeMap<RunId, Meter> = BTreeMap::new();
    while tasks.has_changed().is_ok() {
        tick(READ_INTERVAL).await;
        let tasks = tasks.borrow().clone();
        meters.retain(|run, _| tasks.gates.iter().any(|source| source.run == *run));
        for sources in tasks.gates.chunks(MAX_AT_ONCE) {
            let mut readings = JoinSet::new();
            for source in sources {
                let meter = meters.remove(&source.run);
                let address = address_of(source.run);
                readings.spawn(read(source.clone(), meter, address));
            }
            while let Some(reading) = readings.join_next().await {
                let Ok((run, figure, meter)) = reading else { continue };
                meters.extend(meter.map(|meter| (run, meter)));
                if let Some(figure) = figure {
                    node.tell(Event::GateRead { run, figure });
                }
            }
        }
    }
}

async fn read(source: GateSource, meter: Option<Meter>, address: Result<IpAddr, String>) -> Measured {
    let GateSource { run, gate, port, from_start } = source;
    let own = gate.clone();
    let meter = match spawn_blocking(move || meter.map_or_else(|| Meter::new(&own, from_start), Ok)).await {
        Ok(Ok(meter)) => meter,
        Ok(Err(why)) => return (run, Some(Err(why)), None),
        Err(_) => return (run, None, None),
    };
    let Some(port) = port else {
        return (run, Some(Err(format!("it has no port {}", gate.port))), Some(meter));
    };
    let answer = async { scrape(SocketAddr::from((address?, port)), &gate.http, ANSWER_TIMEOUT).await };
    let text = match answer.await {
        Ok(text) => text,
        Err(why) => return (run, Some(Err(why)), Some(meter)),
    };
    // Parsing a large response would block the agent's other tasks for too long.
    let read = spawn_blocking(move || {
        let mut meter = meter;
        let figure = meter.read(&text, clock::now().mono_ms).transpose();
        (run, figure, Some(meter))
    });
    read.await.unwrap_or((run, None, None))
}
