//! The format of copies of the history, and of queries. `UPDATE=1` rewrites the golden file.

use api::{Call, EventRecord, EventsCall, calls, observe::sql::SqlCall};
use model::{ids::NodeId, job::Band};
use wire::{
    observe::{
        history::{Answer, Batch, FileId, KeptCopy, Measured, Minute, Position, Query, Subject},
        sql::{Condition, DailySum, Page, PageRequest, Scan},
    },
    peer_request::{PeerRequest, PeerResponse},
};

use crate::golden::{frozen, lines};

#[test]
fn the_wire_is_as_it_was() {
    let file = FileId { node: NodeId(7), number: 3 };
    let position = Position { minute: 1, event: 2 };
    let events = vec![EventRecord { about: Some("n1".into()), by: Some("ann".into()), ..Default::default() }];
    let subject =
        Subject { owner: "ann".into(), job: "web".into(), index: 1, band: Band::Batch, in_alloc: false };
    let minutes = vec![Minute { seq: 2, time_s: 60, rows: vec![(subject, Measured::default())] }];
    let about = Some("n1".into());
    let kind = Some("moved".into());
    let call =
        EventsCall { index: Some(1), about, kind, until_ms: Some(9), last: Some(5), ..Default::default() };
    let read = |query| PeerRequest::ReadHistory {
        query: Box::new(query),
        others: vec![NodeId(8)],
        copy: Some(file),
    };
    let requests = vec![
        PeerRequest::StoreHistory(Box::new(Batch { file: 3, after: position, events, minutes })),
        read(Query::Events { call, owners: Some(["ann".into()].into()) }),
        read(Query::Series { call: Default::default(), start_s: 10, end_s: 20 }),
        read(Query::Totals(Default::default())),
    ];
    let answer = Answer {
        copies: vec![KeptCopy { file, position, keeper: NodeId(8) }],
        steps: [(4, Measured::default())].into(),
        totals: [("ann".into(), Default::default())].into(),
        ..Default::default()
    };
    let responses = vec![PeerResponse::HistoryStored(position), PeerResponse::HistoryRead(Box::new(answer))];
    let calls = vec![
        Call::from(calls::ShowSeries { query: Default::default() }),
        Call::from(calls::ShowPastUsage { query: Default::default() }),
    ];
    frozen("history", &[lines(requests), lines(responses), lines(calls)].concat());
}

#[test]
fn the_messages_of_sql_do_not_change() {
    let file = FileId { node: NodeId(7), number: 3 };
    let conditions =
        vec![("job".into(), Condition::OneOf(vec!["web".into()])), ("seq".into(), Condition::Between(-1, 9))];
    let scan = Scan { table: "events".into(), columns: vec!["kind".into()], conditions };
    let page = PageRequest {
        scan,
        owners: Some(["ann".into()].into()),
        file: Some(file),
        from: Some(4),
        ..PageRequest::default()
    };
    let node = "n1".into();
    let owner = "ann".into();
    let (cpu_core_hours, memory_gib_hours) = Default::default();
    let sum = DailySum {
        file,
        node,
        time_s: 0,
        owner,
        band: Band::Free,
        task_seconds: 9,
        cpu_core_hours,
        memory_gib_hours,
    };
    let requests = vec![
        PeerRequest::ReadHistory { query: Box::new(Query::Files), others: Vec::new(), copy: None },
        PeerRequest::ReadPage(Box::new(page)),
        PeerRequest::StoreDailySums(vec![sum]),
    ];
    let page = Page { texts: vec!["exited".into()], cells: "AgA=".into(), next: Some(5) };
    let call = |timeout_ms| SqlCall { sql: "select 1".into(), timeout_ms };
    let calls = vec![
        Call::from(calls::Sql { statement: call(Some(9)) }),
        Call::from(calls::Export { statement: call(None) }),
        Call::from(calls::ListTables {}),
    ];
    frozen("sql", &[lines(requests), lines(vec![PeerResponse::Page(page)]), lines(calls)].concat());
}
