//! Merges query results from several files and nodes, so that each row counts once.

use std::collections::BTreeMap;

use api::{
    EventRecord,
    observe::series::{Lines, PastUsageItem},
};
use model::ids::NodeId;
use tokio::task::JoinSet;
use wire::observe::history::{Answer, Figures, Measured, Query};

/// The maximum number of nodes that one node contacts for a query.
pub const FAN_OUT: usize = 16;
/// The maximum number of groups in the totals. A response contains one extra group to signal truncation.
pub const MAX_TOTALS: usize = 10_000;
/// The maximum size of the events in a response, which must fit in one frame.
const MAX_EVENT_BYTES: usize = 6 << 20;

/// How peaks are combined.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Peaks {
    /// Add the peaks, because they may have coincided.
    Sum,
    /// Take the highest peak, because they occurred at different times.
    Highest,
}

/// Adds `more`, multiplied by `times` except for its peaks.
pub(crate) fn add(sum: &mut Measured, more: &Measured, times: u64, peaks: Peaks) {
    sum.slots |= more.slots;
    for (sum, more) in [(&mut sum.cpu, &more.cpu), (&mut sum.memory, &more.memory)] {
        sum.usage = sum.usage.saturating_add(more.usage.saturating_mul(times));
        sum.reservation = sum.reservation.saturating_add(more.reservation.saturating_mul(times));
        sum.limit = sum.limit.saturating_add(more.limit.saturating_mul(times));
        sum.peak = match peaks {
            Peaks::Sum => sum.peak.saturating_add(more.peak),
            Peaks::Highest => sum.peak.max(more.peak),
        };
    }
}

/// Divides a sum of `count` parts, except for its peaks.
pub(crate) fn mean(sum: &Measured, count: u64) -> Measured {
    let part = |sum: u64| sum.saturating_add(count / 2) / count.max(1);
    let [cpu, memory] = [sum.cpu, sum.memory].map(|Figures { usage, peak, reservation, limit }| Figures {
        usage: part(usage),
        peak,
        reservation: part(reservation),
        limit: part(limit),
    });
    Measured { slots: sum.slots, cpu, memory }
}

pub(crate) fn add_item(sum: &mut PastUsageItem, more: &PastUsageItem) {
    sum.task_seconds = sum.task_seconds.saturating_add(more.task_seconds);
    sum.peak_cpu_milli = sum.peak_cpu_milli.max(more.peak_cpu_milli);
    sum.peak_memory_bytes = sum.peak_memory_bytes.max(more.peak_memory_bytes);
    for (sum, more) in
        [(&mut sum.cpu_core_hours, more.cpu_core_hours), (&mut sum.memory_gib_hours, more.memory_gib_hours)]
    {
        sum.usage += more.usage;
        sum.reservation += more.reservation;
        sum.limit += more.limit;
    }
}

pub(crate) fn add_total(totals: &mut BTreeMap<String, PastUsageItem>, name: String, more: &PastUsageItem) {
    add_item(totals.entry(name).or_default(), more);
    // Every node drops the names that sort last, so the remaining totals are complete.
    if totals.len() > MAX_TOTALS + 1 {
        totals.pop_last();
    }
}

/// Merges the result from other files into `all`.
///
/// Afterwards, `copies` lists the copies of files that are still unread, grouped by file with the most
/// complete first. For `Query::Files`, it lists all copies.
pub fn merge(all: &mut Answer, more: Answer, query: &Query) {
    all.nodes.extend(more.nodes);
    all.files.extend(more.files);
    all.copies.extend(more.copies);
    all.copies.retain(|copy| *query == Query::Files || !all.files.contains(&copy.file));
    all.copies.sort_by(|a, b| b.cmp(a));
    match query {
        Query::Events { call, .. } => {
            all.events.extend(more.events);
            sort(&mut all.events);
            let mut bytes = 0;
            let fits = |event: &&EventRecord| {
                bytes += serde_json::to_vec(event).map_or(0, |json| json.len());
                bytes <= MAX_EVENT_BYTES
            };
            let latest = all.events.iter().rev().take(call.limit() as usize);
            // Up to 500 events always fit, so their size need not be measured.
            let kept = if latest.len() <= 500 { latest.len() } else { latest.take_while(fits).count() };
            all.events.drain(..all.events.len() - kept);
        }
        Query::Series { call, .. } => {
            let peaks = if call.index.is_some() { Peaks::Highest } else { Peaks::Sum };
            for (step, more) in more.steps.range(..call.span.steps().1) {
                add(all.steps.entry(*step).or_default(), more, 1, peaks);
            }
        }
        Query::Totals(_) => {
            more.totals.into_iter().for_each(|(name, more)| add_total(&mut all.totals, name, &more))
        }
        Query::Files => {}
    }
}

/// Orders by time, then by node, then by the node's sequence number.
pub fn sort(events: &mut [EventRecord]) {
    events.sort_by(|a, b| (&a.time, &a.node, a.seq).cmp(&(&b.time, &b.node, b.seq)));
}

/// Builds the CPU and memory series for a graph. Means cover only the time for which some node has
/// measurements.
pub fn lines(answer: &Answer, steps: u32) -> [Lines; 2] {
    let mut both = <[Lines; 2]>::default();
    for step in 0..steps {
        let mean = answer.steps.get(&step).map(|sum| mean(sum, sum.slots.count_ones().into()));
        for (lines, figures) in both.iter_mut().zip([mean.map(|m| m.cpu), mean.map(|m| m.memory)]) {
            lines.usage.push(figures.map(|figures| figures.usage));
            lines.peak.push(figures.map(|figures| figures.peak));
            lines.reservation.push(figures.map(|figures| figures.reservation));
            lines.limit.push(figures.map(|figures| figures.limit));
        }
    }
    both
}

/// Queries `nodes` in at most [`FAN_OUT`] groups, and merges the results.
///
/// `ask(node, others)` queries one node for itself and the rest of its group. If that node does not respond,
/// the next one in the group is tried.
pub async fn fan_out<F>(
    nodes: &[NodeId],
    query: &Query,
    ask: impl Fn(NodeId, Vec<NodeId>) -> F + Clone + Send + 'static,
) -> Answer
where
    F: Future<Output = Option<Answer>> + Send,
{
    let mut asked = JoinSet::new();
    for group in nodes.chunks(nodes.len().div_ceil(FAN_OUT).max(1)) {
        let mut group = group.to_vec();
        let ask = ask.clone();
        asked.spawn(async move {
            loop {
                let asking = ask(group.pop()?, group.clone());
                if let Some(answer) = asking.await {
                    return Some(answer);
                }
            }
        });
    }
    let mut all = Answer::default();
    while let Some(answer) = asked.join_next().await {
        merge(&mut all, answer.ok().flatten().unwrap_or_default(), query);
    }
    all
}
