#![allow(clippy::unwrap_used)]

use model::job::document::rules_in;
use serde_json::json;

use super::*;

fn at(seconds: u64) -> Now {
    Now { mono_ms: seconds * 1000, wall_ms: seconds * 1000 }
}

/// Reads one response every 10 s. Returns a verdict for each: `above` with its duration in seconds, `within`,
/// or `none`.
fn judged(rule: serde_json::Value, answers: &[Result<&str, &str>]) -> Vec<String> {
    let rules = rules_in(&json!({"name": "web", "alert": [rule]}));
    let mut scraped = Scraped::new(Vec::new());
    let judge = |(answer, number): (&Result<&str, &str>, u64)| {
        scraped.read(answer.map_err(Refusal::failed), &rules, at(10 * number), &|| Ok(()));
        match scraped.figures(&JobKey { owner: "ann".into(), name: "web".into() }, 0).remove(0) {
            RuleFigures { above: 1, held_ms, .. } => format!("above {}", held_ms / 1000),
            RuleFigures { within: 1, .. } => "within".into(),
            _ => "none".into(),
        }
    };
    answers.iter().zip(0..).map(judge).collect()
}

#[test]
fn the_time_above_the_limit_continues_while_the_task_does_not_answer() {
    let answers =
        [Err("no"), Ok("p99 1"), Ok("p99 1"), Ok("p99 201"), Err("no"), Ok("p99 300"), Ok("p99 200")];
    let seen = judged(json!({"name": "slow", "metric": "p99", "above": 200}), &answers);
    assert_eq!(seen, ["none", "none", "within", "above 0", "above 10", "above 20", "within"]);
}

#[test]
fn a_share_without_requests_is_no_fault_and_in_time_within_its_limit() {
    let rule = json!({"name": "errors", "metric": "e_total", "of": "r_total", "above": "5%"});
    let mut answers = vec![Ok("e_total 90\nr_total 100"); 2];
    answers.extend([Ok("e_total 91\nr_total 101"); 31]);
    let seen = judged(rule, &answers);
    assert_eq!(seen[..4], ["none", "within", "above 0", "above 0"]);
    assert_eq!(seen[31..], ["above 0", "within"]);
}

#[test]
fn chosen_series_are_kept_and_counters_by_their_rate() {
    let mut scraped = Scraped::new(vec!["r_total{code=~\"5..\"}".into(), "queue".into()]);
    let answers = [
        Ok("r_total{code=\"500\"} 5"),
        Err("no"),
        Ok("r_total{code=\"500\"} 45\nr_total 9\nqueue 7\nqueue_max 8"),
    ];
    answers
        .iter()
        .zip(0..)
        .for_each(|(it, n)| scraped.read(it.map_err(Refusal::failed), &[], at(10 * n), &|| Ok(())));
    let shown = scraped.document();
    let items: Vec<_> =
        shown.items.iter().map(|it| (it.name.as_str(), it.value, it.points.clone())).collect();
    let wanted = [
        ("r_total{code=\"500\"}", Some(45.0), vec![None, None, Some(2.0)]),
        ("queue", Some(7.0), vec![None, None, Some(7.0)]),
    ];
    assert_eq!((items, shown.series, shown.error), (wanted.to_vec(), 4, None));
}

#[test]
fn what_is_kept_is_bounded_whatever_the_task_answers() {
    let mut scraped = Scraped::new(Vec::new());
    let page: String = (0..40).map(|n| format!("h_bucket{{le=\"{n}\"}} 1\nm{n} 1\n")).collect();
    (0..400).for_each(|n| scraped.read(Ok(&page), &[], at(n), &|| Ok(())));
    let shown = scraped.document();
    assert_eq!((shown.items.len(), shown.truncated, shown.times_ms.len()), (MAX_KEPT, true, MAX_POINTS));
    assert!(shown.items.iter().all(|it| it.name.starts_with('m') && it.points.len() == MAX_POINTS));

    scraped.read(Ok(&"a 1\n".repeat(1_000_000)), &[], at(400), &|| Ok(()));
    assert_eq!(scraped.document().error.unwrap(), "it has more than 50000 series");
    let many: String = (0..5_001).map(|n| format!("r_total{{n=\"{n}\"}} 1\n")).collect();
    assert_eq!(
        judged(json!({"name": "a", "metric": "r_total", "above": 1}), &[Ok(many.as_str()); 2]),
        ["none"; 2]
    );
    let selected = select(&many, "r_total", &|| Ok(())).unwrap();
    assert_eq!((selected.items.len(), selected.truncated), (MAX_SELECTED, true));
    assert_eq!(select(&many, r#"r_total{n=~"\\d?"}"#, &|| Ok(())).unwrap().items.len(), 10);
}

/// Evaluates a costly rule once, and returns what the rule reports.
fn costly_rule_says(page: &str, checkpoint: Checkpoint<'_>) -> String {
    let rule = json!({"name": "costly", "metric": "m{l=~\".*a.{200}c.*\"}", "above": 1});
    let mut scraped = Scraped::new(vec!["other".into()]);
    scraped.read(Ok(page), &rules_in(&json!({"name": "web", "alert": [rule]})), at(0), checkpoint);
    scraped.figures(&JobKey { owner: "eve".into(), name: "web".into() }, 0).remove(0).text
}

#[test]
fn a_label_of_megabytes_is_reported_and_not_matched() {
    let page = format!("m{{l=\"{}\"}} 1", "ab".repeat(2_000_000));
    assert_eq!(costly_rule_says(&page, &|| Ok(())), "web/0: a series of m has more than 8 KiB of labels");
}

#[test]
fn an_evaluation_stops_in_the_middle_of_a_page_and_gives_no_partial_result() {
    let page = "m{l=\"a\"} 1\n".repeat(500);
    let steps = std::cell::Cell::new(0);
    let checkpoint = || {
        steps.set(steps.get() + 1);
        if steps.get() > 10 { Err(Refusal::failed("spent")) } else { Ok(()) }
    };
    assert_eq!(costly_rule_says(&page, &checkpoint), "web/0: spent");
    assert_eq!(steps.replace(0), 11);
    assert_eq!(select(&page, "m", &checkpoint).err(), Some(Refusal::failed("spent")));
}
