//! The times of schedules.

use jiff::Timestamp;
use model::job::{Job, cron::Calendar};
use serde_json::json;

use crate::world::document;

#[test]
fn times_follow_cron_and_summer_time() {
    // Each line has a schedule, a time zone, a start time and the expected next times.
    let cases = "
        @daily | UTC | 2026-12-31T00:00:00Z 2027-01-01T00:00:00Z 2027-01-02T00:00:00Z
        @every 90s | UTC | 2026-01-01T00:00:01Z 2026-01-01T00:01:30Z 2026-01-01T00:03:00Z
        0 9 * * Sat-sun | Asia/Kathmandu | 2026-12-25T00:00:00Z 2026-12-26T09:00:00+05:45 2026-12-27T09:00:00+05:45 2027-01-02T09:00:00+05:45
        0 0 13 * fri | UTC | 2026-12-10T00:00:00Z 2026-12-11T00:00:00Z 2026-12-13T00:00:00Z 2026-12-18T00:00:00Z
        0 0 29 feb * | UTC | 2096-03-01T00:00:00Z 2104-02-29T00:00:00Z
        5/30 1 * * * | UTC | 2026-01-01T01:05:00Z 2026-01-01T01:35:00Z 2026-01-02T01:05:00Z
        15,30 2 * * * | Europe/Berlin | 2026-03-28T12:00:00Z 2026-03-29T03:00:00+02:00 2026-03-30T02:15:00+02:00
        0 2,3 * * * | Europe/Berlin | 2026-03-29T00:59:59Z 2026-03-29T03:00:00+02:00 2026-03-30T02:00:00+02:00
        30 2 * * * | Europe/Berlin | 2026-10-24T12:00:00Z 2026-10-25T02:30:00+02:00 2026-10-26T02:30:00+01:00
        0 3 * * * | Europe/Berlin | 2026-10-24T12:00:00Z 2026-10-25T03:00:00+01:00 2026-10-26T03:00:00+01:00
        30 * * * * | Europe/Berlin | 2026-10-25T00:00:00Z 2026-10-25T02:30:00+02:00 2026-10-25T02:30:00+01:00 2026-10-25T03:30:00+01:00
        30 * * * * | Europe/Berlin | 2026-03-29T00:00:00Z 2026-03-29T01:30:00+01:00 2026-03-29T03:30:00+02:00
        @daily | America/Santiago | 2025-09-06T12:00:00Z 2025-09-07T01:00:00-03:00 2025-09-08T00:00:00-03:00
        10 2 * * * | Australia/Lord_Howe | 2025-10-04T00:00:00Z 2025-10-05T02:30:00+11:00 2025-10-06T02:10:00+11:00
        @yearly | America/New_York | 2026-02-01T00:00:00Z 2027-01-01T00:00:00-05:00";
    for case in cases.trim().lines() {
        let [cron, zone, times] = case.trim().split(" | ").collect::<Vec<_>>()[..] else { panic!("{case}") };
        let calendar = Calendar::new(cron.parse().unwrap(), zone).unwrap();
        let mut times = times.split(' ');
        let mut ms = times.next().unwrap().parse::<Timestamp>().unwrap().as_millisecond() as u64;
        for wanted in times {
            ms = calendar.next(ms).unwrap();
            assert_eq!(calendar.format(ms), wanted, "{case}");
        }
    }
}

#[test]
fn a_bad_schedule_is_refused_with_its_reason() {
    for (mut keys, wanted) in [
        (json!({"schedule": "0 0 30 2 *"}), "never fires"),
        (json!({"schedule": "* * * * * *"}), "for seconds write `@every 1s`"),
        (json!({"schedule": "@every 10ms"}), "whole seconds"),
        (json!({"schedule": "@reboot"}), "shortcuts are"),
        (json!({"schedule": ""}), "five fields"),
        (json!({"schedule": "0 24 * * *"}), "the hour must be from 0 to 23, not `24`"),
        (json!({"schedule": "*/0 * * * *"}), "the step of the minute"),
        (json!({"schedule": "0 22-2 * * *"}), "ends before it begins"),
        (json!({"schedule": "@daily", "timezone": "berlin"}), "did you mean `Europe/Berlin`?"),
        (json!({"schedule": "@daily", "timezone": "../etc/passwd"}), "is not a known time zone"),
        (json!({"schedule": "@daily", "overlap": "forbid"}), "wait, skip, replace, allow"),
        (json!({"schedule": "@daily", "overlap": "skip", "missed": "all"}), "contradicts"),
        (json!({"schedule": "@daily", "name": "a".repeat(49)}), "at most 48"),
        (json!({"timezone": "UTC"}), "needs a `schedule`"),
        (json!({"task.command": ["${COVEY_RUN_TIME}"]}), "only jobs with a `schedule`"),
        (json!({"deadline": "0s"}), "must be from 1s"),
    ] {
        keys["kind"] = json!("batch");
        let error = format!("{:?}", Job::from_submission(&document("a", keys)).unwrap_err());
        assert!(error.contains(wanted), "{error}");
    }
}
