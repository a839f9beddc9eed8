#![allow(clippy::unwrap_used)]
use super::*;
use proptest::prelude::*;

fn gate(metric: &str, of: Option<&str>, for_ms: u64) -> Gate {
    let percent = of.is_some();
    Gate { endpoint: None, metric: metric.into(), of: of.map(Into::into), above: 5_000, percent, for_ms }
}

fn share(for_ms: u64, from_start: bool) -> Meter {
    Meter::new(&gate("r_total{code=~\"5..\"}", Some("r_total"), for_ms), from_start).unwrap()
}

/// Returns the metrics response of a program with these counts of good and bad requests.
fn answer(good: u64, bad: u64) -> String {
    format!("# TYPE r_total counter\nr_total{{code=\"200\"}} {good}\nr_total{{code=\"500\"}} {bad}\n")
}

#[test]
fn counters_count_by_their_increase_within_the_window() {
    let mut meter = share(10_000, true);
    let mut read = |at, good, bad| meter.read(&answer(good, bad), at, &|| Ok(())).unwrap();
    assert_eq!(read(2_000, 90, 10), Some(10_000), "since the start: 10 %");
    assert_eq!(read(4_000, 190, 10), Some(5_000));
    assert_eq!(read(6_000, 190, 10), None, "nothing was asked");
    assert_eq!(read(14_000, 290, 10), Some(0), "the errors of the start are too old");
    assert_eq!(read(16_000, 290, 110), Some(50_000));
}

#[test]
fn without_a_window_each_reading_counts_alone() {
    let mut meter = share(0, true);
    let figures =
        [(0, 7), (93, 7), (93, 8)].map(|(good, bad)| meter.read(&answer(good, bad), 9, &|| Ok(())).unwrap());
    assert_eq!(figures, [Some(100_000), Some(0), Some(100_000)]);
}

#[test]
fn a_counter_that_is_reset_starts_from_zero() {
    let mut meter = share(0, true);
    meter.read(&answer(1_000, 1_000), 0, &|| Ok(())).unwrap();
    assert_eq!(meter.read(&answer(9, 1), 2_000, &|| Ok(())).unwrap(), Some(10_000));
}

#[test]
fn what_was_counted_before_the_agent_looked_does_not_count() {
    let mut meter = share(10_000, false);
    assert_eq!(
        meter.read(&answer(0, 1_000), 0, &|| Ok(())).unwrap_err().message,
        "r_total has not increased yet"
    );
    assert_eq!(meter.read(&answer(99, 1_001), 2_000, &|| Ok(())).unwrap(), Some(1_000));
}

#[test]
fn why_there_is_no_figure() {
    for (text, why) in [
        ("", "no series matches r_total{code=~\"5..\"}"),
        ("r_total{status=\"500\"} 9", "no series matches r_total{code=~\"5..\"}"),
        ("r_total{code=\"500\"} NaN", "r_total{code=~\"5..\"} is NaN"),
        ("r_total{code=\"200\"} 0", "r_total has not increased yet"),
    ] {
        assert_eq!(share(10_000, true).read(text, 0, &|| Ok(())).unwrap_err().message, why, "{text}");
    }
    // Without errors there is often no counter for them.
    assert_eq!(share(0, true).read("r_total{code=\"200\"} 9", 0, &|| Ok(())).unwrap(), Some(0));

    let mut gauges = Meter::new(&gate("waiting", Some("workers"), 0), true).unwrap();
    assert_eq!(
        gauges.read("waiting 3\nworkers 0", 0, &|| Ok(())).unwrap_err().message,
        "3 / 0 is not a number"
    );
    assert_eq!(gauges.read("waiting 3\nworkers 4", 0, &|| Ok(())).unwrap(), Some(75_000));
    let mut gauge = Meter::new(&gate("age", None, 0), true).unwrap();
    assert_eq!(gauge.read("age +Inf", 0, &|| Ok(())).unwrap(), Some(i64::MAX));
    assert_eq!(
        gauges.read("waiting{queue=\"a\"} 1\nwaiting{queue=\"b\"} 1\nworkers 4", 0, &|| Ok(())).unwrap(),
        Some(50_000)
    );
}

proptest! {
    #[test]
    fn no_answer_causes_a_panic(
        texts in prop::collection::vec(
            r#"(# TYPE r_total (counter|gauge)\n)?(r_total(\{code="[25]00"?,?\}?)? (-?[0-9]{1,3}(e30[0-9])?|NaN|[+-]Inf|)\n){0,4}\PC{0,9}"#,
            1..6,
        ),
        for_ms in 0u64..5,
        from_start: bool,
    ) {
        let mut meter = share(for_ms, from_start);
        for (at, text) in texts.iter().enumerate() {
            let _ = meter.read(text, at as u64, &|| Ok(()));
        }
    }

    /// The error rate stays between 0 and 100 %, no matter when a program is scraped or resets its counters.
    #[test]
    fn a_share_is_a_share(counts in prop::collection::vec((0u64..9, 0u64..9), 1..20), for_ms in 0u64..9_000) {
        let mut meter = share(for_ms, true);
        for (at, (good, bad)) in counts.into_iter().enumerate() {
            if let Ok(Some(figure)) = meter.read(&answer(good, bad), at as u64 * 2_000, &|| Ok(())) {
                prop_assert!((0..=100_000).contains(&figure), "{figure}");
            }
        }
    }
}
