use std::{
    pin::Pin,
    sync::{Arc, Mutex},
};

use api::{
    JobName,
    observe::series::{Lines, SeriesCall, Span},
};

use super::*;
use crate::answer::{FAN_OUT, fan_out, lines, merge};

fn web() -> Option<JobName> {
    Some(JobName { owner: Some("ann".into()), name: "web".into() })
}

fn cpu(nodes: &mut [&mut Directory], call: SeriesCall, steps: u32) -> Lines {
    let [cpu, _] = lines(&ask(nodes, &Query::Series { call, start_s: T0, end_s: T0 + 3_600 }), steps);
    cpu
}

#[test]
fn events_are_selected_before_they_are_counted() {
    let temp = tempfile::tempdir().unwrap();
    let mut node = open(temp.path(), 1);
    let detail = [("version".to_string(), 2.into())].into();
    let all = [
        event(1),
        EventRecord { index: None, by: Some("ann".into()), detail, ..event(2) },
        EventRecord { index: Some(1), ..event(3) },
        EventRecord { owner: Some("bob".into()), ..event(4) },
        EventRecord {
            owner: None,
            job: None,
            about: Some("n2".into()),
            kind: "node_gone".into(),
            ..event(5)
        },
    ];
    node.record(&all, &[]);
    let any = EventsCall::default;
    let at = |second| Some((T0 + second) * 1000);
    let cases: [(EventsCall, Option<&str>, &[usize]); 10] = [
        (any(), None, &[1, 2, 3, 4, 5]),
        (any(), Some("bob"), &[4, 5]),
        (EventsCall { last: Some(2), ..any() }, Some("ann"), &[3, 5]),
        (EventsCall { job: web(), ..any() }, None, &[1, 2, 3]),
        (EventsCall { job: web(), ..any() }, Some("bob"), &[]),
        (EventsCall { job: web(), index: Some(0), ..any() }, None, &[1, 2]),
        (EventsCall { about: Some("n2".into()), ..any() }, None, &[5]),
        (EventsCall { node: Some("n2".into()), ..any() }, None, &[]),
        (EventsCall { kind: Some("node_gone".into()), ..any() }, None, &[5]),
        (EventsCall { since_ms: at(2), until_ms: at(3), ..any() }, None, &[2, 3]),
    ];
    for (call, reader, wanted) in cases {
        let query = Query::Events { call, owners: reader.map(|owner| [owner.to_string()].into()) };
        let wanted: Vec<_> = wanted.iter().map(|seq| all[seq - 1].clone()).collect();
        assert!(node.read(&query, None).events == wanted, "{query:?}");
    }
}

#[test]
fn a_series_has_means_peaks_and_gaps() {
    let temp = tempfile::tempdir().unwrap();
    let [mut node, mut keeper] = [1, 2].map(|node| open(temp.path(), node));
    node.record(&[], &slots(0, 20, |at| vec![task(0, if at == 4 { 600 } else { 100 }), task(1, 10)]));
    // The agent is down for a slot, and then has no tasks.
    node.record(&[], &slots(30, 40, |_| Vec::new()));
    let of_task = SeriesCall { job: web(), index: Some(0), ..SeriesCall::default() };
    let one = cpu(&mut [&mut node], of_task.clone(), 4);
    assert_eq!(
        [one.usage, one.peak],
        [[Some(200), Some(100), None, None], [Some(600), Some(100), None, None]]
    );
    let cell = cpu(&mut [&mut node], SeriesCall::default(), 4);
    assert_eq!(cell.usage, [Some(210), Some(110), None, Some(0)]);
    assert_eq!([cell.reservation[0], cell.limit[0]], [Some(1000), Some(2000)]);
    let free = SeriesCall { band: Some(Band::Free), ..SeriesCall::default() };
    assert_eq!(cpu(&mut [&mut node], free, 3).usage, [Some(0), Some(0), None]);
    // A copy has the mean of the minute, and the same gaps.
    copy(&mut node, 1, &mut keeper);
    assert_eq!(cpu(&mut [&mut keeper], of_task, 3).usage, [Some(150), Some(150), None]);
}

#[test]
fn a_task_that_moves_within_a_step_counts_once() {
    let temp = tempfile::tempdir().unwrap();
    let [mut from, mut to] = [1, 2].map(|node| open(temp.path(), node));
    from.record(&[], &slots(0, 150, |_| vec![task(0, 400)]));
    to.record(&[], &slots(150, 600, |_| vec![task(0, 800)]));
    let call = SeriesCall { span: Span::Week, job: web(), index: Some(0), ..SeriesCall::default() };
    let week = cpu(&mut [&mut from, &mut to], call, 2);
    assert_eq!(
        [week.usage, week.peak, week.limit],
        [[Some(700), None], [Some(800), None], [Some(1000), None]]
    );
    let query = Query::Totals(UsageSinceCall { by: UsageBy::Task, since_ms: (T0 + 240) * 1000 });
    let item = &ask(&mut [&mut from, &mut to], &query).totals["ann/web/0"];
    assert_eq!((item.task_seconds, item.cpu_core_hours.usage, item.memory_gib_hours.limit), (360, 0.08, 0.4));
}

#[test]
fn each_row_counts_once_and_the_most_complete_copy_is_read() {
    let temp = tempfile::tempdir().unwrap();
    let [mut node, mut ahead, mut behind] = [1, 2, 3].map(|node| open(temp.path(), node));
    node.record(&events(1..600), &slots(0, 90, |_| vec![task(0, 100)]));
    copy(&mut node, 1, &mut behind);
    copy(&mut node, 1, &mut ahead);
    node.record(&events(600..700), &slots(90, 150, |_| vec![task(0, 100)]));
    copy(&mut node, 1, &mut ahead);
    let mut nodes = [&mut node, &mut ahead, &mut behind];
    for (lost, events, seconds) in [(0, 700, 150), (1, 700, 150), (2, 600, 90)] {
        assert_eq!(seqs(&mut nodes[lost..]), Vec::from_iter(1..events));
        assert_eq!(task_seconds(&mut nodes[lost..]), seconds);
    }
}

/// Every 25th node does not respond, including the first node queried in each of the root's groups.
#[tokio::test]
async fn no_node_of_2000_merges_more_than_a_few_answers() {
    type Merged = Arc<Mutex<BTreeMap<NodeId, usize>>>;
    fn answer(
        me: NodeId,
        others: Vec<NodeId>,
        merged: Merged,
    ) -> Pin<Box<dyn Future<Output = Answer> + Send>> {
        Box::pin(async move {
            let query = Query::Series { call: SeriesCall::default(), start_s: 0, end_s: 10 };
            let ask = move |node: NodeId, others| {
                let merged = merged.clone();
                async move {
                    if node.0.is_multiple_of(25) {
                        return None;
                    }
                    *merged.lock().unwrap().entry(me).or_default() += 1;
                    Some(answer(node, others, merged).await)
                }
            };
            let mut all = fan_out(&others, &query, ask).await;
            merge(
                &mut all,
                Answer { nodes: [me].into(), steps: [(0, task(0, 1).1)].into(), ..Answer::default() },
                &query,
            );
            all
        })
    }
    let merged = Merged::default();
    let all = answer(NodeId(0), (1..=2_000).map(NodeId).collect(), merged.clone()).await;
    assert_eq!((all.nodes.len(), all.steps[&0].cpu.usage), (1_921, 1_921));
    assert_eq!(merged.lock().unwrap().values().max(), Some(&FAN_OUT));
}

#[test]
fn sums_count_an_alloc_and_not_its_tasks() {
    let temp = tempfile::tempdir().unwrap();
    let [mut node, mut keeper] = [1, 2].map(|node| open(temp.path(), node));
    let [mut alloc, mut inside] = [task(0, 100), task(0, 100)];
    alloc.0.job = "slots".into();
    inside.0.in_alloc = true;
    node.record(&[], &slots(0, 10, |_| vec![alloc.clone(), inside.clone()]));
    copy(&mut node, 1, &mut keeper);
    let nodes = &mut [&mut keeper];
    for job in [None, web()] {
        assert_eq!(cpu(nodes, SeriesCall { job, ..SeriesCall::default() }, 1).usage, [Some(100)]);
    }
    let totals = ask(nodes, &Query::Totals(UsageSinceCall { by: UsageBy::Owner, since_ms: 0 })).totals;
    assert_eq!((totals["ann"].task_seconds, task_seconds(nodes)), (10, 20));
}

#[test]
fn a_job_includes_its_scheduled_runs() {
    let temp = tempfile::tempdir().unwrap();
    let mut node = open(temp.path(), 1);
    let names = ["web", "web.1", "web.10", "web-b", "web2"].map(String::from);
    let all = (1..).zip(names.clone()).map(|(seq, job)| EventRecord { job: Some(job), ..event(seq) });
    let (subject, measured) = task(0, 1);
    let tasks = names.map(|job| (Subject { job, ..subject.clone() }, measured));
    node.record(&all.collect::<Vec<_>>(), &slots(0, 10, |_| tasks.to_vec()));
    for (name, count) in [("web", 3), ("web.1", 1)] {
        let job = web().map(|job| JobName { name: name.into(), ..job });
        let call = EventsCall { job: job.clone(), ..EventsCall::default() };
        assert_eq!(node.read(&Query::Events { call, owners: None }, None).events.len() as u64, count);
        assert_eq!(
            cpu(&mut [&mut node], SeriesCall { job, ..SeriesCall::default() }, 1).usage,
            [Some(count)]
        );
    }
}
