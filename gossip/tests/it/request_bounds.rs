//! All texts and lists of requests have a maximum length.

use std::collections::BTreeSet;

use api::{Call, JobName, Request, calls};
use model::ids::{Principal, RequestId};
use serde_json::{Value, json};

use crate::client_wire::{name, requests};

/// Every text, list and table of a request is refused if it is too long.
#[test]
fn each_text_and_list_of_a_request_has_a_bound() {
    // Longer than a secret, the longest text.
    let text = json!("a".repeat(1_500_000));
    let list: Value = (0..70_000).map(|n| json!(n.to_string())).collect();
    let table: Value = (0..70_000).map(|n| (n.to_string(), json!("a"))).collect();
    for request in requests() {
        assert_eq!(request.check(), Ok(()), "{request:?}");
        let sent = serde_json::to_value(&request).unwrap();
        let mut places = Vec::new();
        values(&sent, String::new(), &mut places);
        for (place, value) in places {
            let long = match value {
                Value::String(_) => vec![&text],
                Value::Array(_) => vec![&list],
                Value::Object(_) => vec![&table],
                Value::Null => vec![&text, &list, &table],
                Value::Bool(_) | Value::Number(_) => vec![],
            };
            for long in long {
                let mut changed = sent.clone();
                *changed.pointer_mut(&place).unwrap() = long.clone();
                // Changes that are not valid requests are skipped. Unknown fields are dropped.
                let Ok(read) = serde_json::from_value::<Request>(changed) else { continue };
                match read.check() {
                    Err(refused) => assert!(refused.length > refused.most, "{refused}"),
                    Ok(()) => assert!(serde_json::to_vec(&read).unwrap().len() < 1_000, "{place}"),
                }
            }
        }
    }
}

/// All values of a document with their paths.
fn values<'a>(value: &'a Value, at: String, found: &mut Vec<(String, &'a Value)>) {
    match value {
        Value::Array(items) => {
            items.iter().enumerate().for_each(|(i, item)| values(item, format!("{at}/{i}"), found));
        }
        Value::Object(table) => {
            table.iter().for_each(|(key, item)| values(item, format!("{at}/{key}"), found));
        }
        _ => {}
    }
    found.push((at, value));
}

#[test]
fn a_refusal_names_the_field_its_length_and_the_bound() {
    let said = |call| {
        let request = requests().pop().unwrap();
        Request { call, ..request }.check().unwrap_err().to_string()
    };
    let long = "a".repeat(7_000_000);
    let job = JobName { owner: Some("root".into()), name: long.clone() };
    assert_eq!(
        said(Call::from(calls::Stop { job, index: None, prune: false })),
        "`job.name` has 7000000 bytes, and at most 63 are allowed"
    );
    let path = Call::from(calls::CopyOut { job: name(), index: 0, path: long, previous: false });
    assert_eq!(said(path), "`path` has 7000000 bytes, and at most 4096 are allowed");
    let document = json!({"name": "web", "task": {"env": {"A": "a".repeat(200_000)}}});
    let run = Call::from(calls::RunAll::one(document.into(), None, None));
    assert_eq!(said(run), "`document.task.env.A` has 200000 bytes, and at most 131071 are allowed");
    let many = Call::from(calls::Grant {
        principal: Principal("ann".into()),
        give: (0..300).map(|n| format!("host.path:/{n}")).collect(),
        take: BTreeSet::new(),
    });
    assert_eq!(said(many), "`give` has 300 items, and at most 200 are allowed");
    let id = Request { id: RequestId("a".repeat(129)), ..requests().remove(0) };
    assert_eq!(id.check().unwrap_err().to_string(), "`id` has 129 bytes, and at most 128 are allowed");
}
