use query::tables::{RELEASES, TABLES};
use wire::observe::{
    history::FileId,
    sql::{Condition, DailySum, Page, PageRequest, Scan},
};

use super::*;

const DAY: u64 = 86_400;

fn request(table: &str, columns: &[&str], file: Option<FileId>) -> PageRequest {
    let columns = columns.iter().map(|name| name.to_string()).collect();
    PageRequest {
        scan: Scan { table: table.into(), columns, conditions: Vec::new() },
        file,
        ..PageRequest::default()
    }
}

fn sums(node: &mut Directory, of: u64) -> Vec<DailySum> {
    while node.sum_next_day() {}
    node.sums_of(NodeId(of), 0).unwrap()
}

#[test]
fn every_column_can_be_read_and_nothing_else() {
    let temp = tempfile::tempdir().unwrap();
    let mut node = open(temp.path(), 1);
    node.record(&events(1..3), &slots(0, 60, |_| vec![task(0, 100)]));
    sums(&mut node, 1);
    let file = node.files.keys().next().copied();
    for table in TABLES.iter().filter(|table| table.name != RELEASES) {
        let columns: Vec<&str> = table.columns.iter().map(|column| column.name).collect();
        let page =
            node.page(&request(table.name, &columns, file.filter(|_| table.newest_by.is_none()))).unwrap();
        assert!(page.texts.contains(&"n1".into()) && page.next.is_none(), "{}: {page:?}", table.name);
    }
    for (table, column, file) in [
        ("file", "node", file),
        ("usage", "subject", file),
        ("usage", "job", None),
        (RELEASES, "stack", file),
    ] {
        assert!(node.page(&request(table, &[column], file)).is_err(), "{table} {column}");
    }
    assert_eq!(node.warnings, BTreeSet::new());
}

#[test]
fn a_copy_continues_a_scan_and_rights_and_conditions_select_rows() {
    let temp = tempfile::tempdir().unwrap();
    let [mut node, mut keeper] = [1, 2].map(|node| open(temp.path(), node));
    let owner = |seq: u64| [None, Some("ann".to_string()), Some("bob".to_string())][seq as usize % 3].clone();
    let own = |seq| EventRecord { text: format!("{seq:0900}"), owner: owner(seq), ..event(seq) };
    node.record(&(1..=900).map(own).collect::<Vec<_>>(), &[]);
    copy(&mut node, 1, &mut keeper);
    let all = request("events", &["text"], node.files.keys().next().copied());
    let mut read = |mut request: PageRequest| {
        let mut seqs = Vec::<u64>::new();
        let mut pages = 0;
        loop {
            let holder = if pages % 2 == 0 { &mut node } else { &mut keeper };
            let Page { texts, next, .. } = holder.page(&request).unwrap();
            seqs.extend(texts.iter().map(|text| text.parse::<u64>().unwrap()));
            request.from = next;
            pages += 1;
            if next.is_none() {
                return (seqs, pages);
            }
        }
    };
    assert_eq!(read(all.clone()), (Vec::from_iter(1..=900), 4));
    let mut some = PageRequest { owners: Some(["ann".to_string()].into()), ..all };
    assert_eq!(read(some.clone()).0, Vec::from_iter((1..=900).filter(|seq| seq % 3 != 2)));
    some.scan.conditions = vec![
        ("owner".into(), Condition::OneOf(vec!["ann".into(), "bob".into()])),
        ("seq".into(), Condition::Between(5, 99)),
        ("time_s".into(), Condition::Between(0, (T0 + 13).cast_signed())),
    ];
    assert_eq!(read(some.clone()).0, [7, 10, 13]);
    some.hidden_before.insert("ann".into(), (T0 + 10) * 1000);
    assert_eq!(read(some).0, [10, 13]);
}

#[test]
fn daily_sums_outlive_their_minutes_and_their_node_for_a_year() {
    let temp = tempfile::tempdir().unwrap();
    let [mut node, mut keeper, mut later] = [1, 2, 3].map(|node| open(temp.path(), node));
    let tasks = |_: u64| {
        let (inside, measured) = task(2, 900);
        vec![task(0, 100), task(1, 500), (Subject { in_alloc: true, ..inside }, measured)]
    };
    node.record(&[], &slots(DAY - 120, DAY + 30, tasks));
    let early = sums(&mut node, 1);
    node.record(&[], &slots(DAY + 30, DAY + 180, tasks));
    copy(&mut node, 1, &mut keeper);
    let all = sums(&mut node, 1);
    assert_eq!(
        Vec::from_iter(all.iter().map(|sum| (sum.time_s - T0, sum.task_seconds))),
        [(0, 240), (DAY, 360)]
    );
    assert!((all[1].cpu_core_hours.usage - 0.03).abs() + (all[1].memory_gib_hours.limit - 0.4).abs() < 1e-9);
    assert_eq!(sums(&mut keeper, 1), all);

    keeper.files.values_mut().for_each(|file| assert!(!file.expire(T0 + 2 * DAY).unwrap()));
    later.store_sums(&sums(&mut keeper, 1)).unwrap();
    later.store_sums(&early).unwrap();
    later.expire_days(T0 + 1_000 * DAY);
    assert_eq!(
        (sums(&mut later, 1), later.summed_nodes()),
        (all.clone(), vec![NodeId(1)]),
        "a clock that jumps"
    );
    let year: Vec<_> = (2..368).map(|day| DailySum { time_s: T0 + day * DAY, ..all[0].clone() }).collect();
    later.store_sums(&year).unwrap();
    later.expire_days(T0 + 367 * DAY + 60);
    assert_eq!(sums(&mut later, 1), [&all[1..], &year[..]].concat());
}
