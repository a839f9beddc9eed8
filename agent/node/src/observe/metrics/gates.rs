//! Scrapes the tasks that an update's gate evaluates, and reports the metric values to the node's core.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use agent_core::{
    event::{Event, RunId},
    eviction::snapshot::{GateSource, ScrapeTarget},
    monitoring::metrics::gate::Meter,
};
use agent_member::handles::node_handle::NodeHandle;
use host::{
    budget::{Payer, compute},
    clock,
    lanes::Lanes,
    ticks::tick,
};
use model::error::Refusal;
use tokio::task::{AbortHandle, JoinSet};

use crate::{
    eviction::Snapshots,
    health::scrape::{AddressOf, scrape},
};

const READ_INTERVAL: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of concurrent scrapes for one owner, which limits the memory used for responses.
const MAX_AT_ONCE: usize = 8;

/// What the readings of all runs share.
struct Reader {
    node: NodeHandle,
    requests: Lanes<MAX_AT_ONCE>,
    parsing: Lanes<1>,
}

/// Runs until the node's loop ends. No reading waits for a reading of another owner.
pub async fn run(tasks: Snapshots, address_of: AddressOf, node: NodeHandle) {
    let reader = Arc::new(Reader { node, requests: Lanes::new(), parsing: Lanes::new() });
    let mut meters: BTreeMap<RunId, Meter> = BTreeMap::new();
    let mut readings: JoinSet<(RunId, Option<Meter>)> = JoinSet::new();
    let mut open: BTreeMap<RunId, AbortHandle> = BTreeMap::new();
    while tasks.has_changed().is_ok() {
        tick(READ_INTERVAL).await;
        while let Some(ended) = readings.try_join_next_with_id() {
            let id = match ended {
                Ok((id, (run, meter))) => {
                    meters.extend(meter.map(|meter| (run, meter)));
                    id
                }
                Err(error) => error.id(),
            };
            open.retain(|_, reading| reading.id() != id);
        }
        let tasks = tasks.borrow().clone();
        let is_wanted = |run: &RunId| tasks.gates.iter().any(|source| source.run == *run);
        meters.retain(|run, _| is_wanted(run));
        open.iter().filter(|(run, _)| !is_wanted(run)).for_each(|(_, reading)| reading.abort());
        for source in &tasks.gates {
            let run = source.run;
            open.entry(run).or_insert_with(|| {
                let reading = reader.clone().read(source.clone(), meters.remove(&run), address_of(run));
                readings.spawn(async move { (run, reading.await) })
            });
        }
    }
}

impl Reader {
    /// Reads a gate's metric once, and reports it. Returns the meter for the next reading.
    async fn read(
        self: Arc<Self>,
        source: GateSource,
        meter: Option<Meter>,
        address: Result<IpAddr, Refusal>,
    ) -> Option<Meter> {
        let GateSource { run, owner, is_tenant, gate, target, from_start } = source;
        let _place = self.requests.enter(&owner).await;
        let answer = match (target, address) {
            (Err(why), _) | (_, Err(why)) => Err(why),
            (Ok(ScrapeTarget { port, path }), Ok(address)) => {
                scrape(SocketAddr::from((address, port)), &path, ANSWER_TIMEOUT).await
            }
        };
        let at_ms = clock::now().mono_ms;
        let measured = compute(&self.parsing, Payer { owner: &owner, is_tenant }, move |budget| match meter
            .map_or_else(|| Meter::new(&gate, from_start), Ok)
        {
            Ok(mut meter) => {
                let figure = answer.and_then(|text| meter.read(&text, at_ms, &|| budget.check()));
                (figure, Some(meter))
            }
            Err(why) => (Err(why), None),
        });
        let (figure, meter) = measured.await.ok()?;
        if let Some(figure) = figure.transpose() {
            self.node.tell(Event::GateRead { run, figure });
        }
        meter
    }
}
