//! Turns the timestamps in sentences into relative times.
//!
//! Agents write exact times, because their sentences are stored and also reach programs. The client converts
//! them at the moment at which a person reads them.

use std::time::{Duration, SystemTime};

/// Rewrites each `since`, `until` or `at` that is followed by a time in RFC 3339.
pub(crate) fn relative_times(sentence: &str) -> String {
    relative_to(sentence, SystemTime::now())
}

fn relative_to(sentence: &str, now: SystemTime) -> String {
    // A sentence about a clock that may be wrong needs its exact times.
    if !sentence.contains('T') || sentence.contains(" clock") {
        return sentence.to_owned();
    }
    let mut words: Vec<String> = Vec::new();
    for word in sentence.split(' ') {
        let stamp = word.trim_end_matches([',', ';', ':', '.', ')', '\n']);
        if let Some(previous) = words.last_mut()
            && let Some(time) = parse(stamp)
            && let Some(phrase) = phrase(previous, time, now)
        {
            *previous = phrase + &word[stamp.len()..];
        } else {
            words.push(word.to_owned());
        }
    }
    words.join(" ")
}

/// Returns the words that replace a preposition and its time.
fn phrase(preposition: &str, time: SystemTime, now: SystemTime) -> Option<String> {
    let distance = now.duration_since(time).unwrap_or_else(|ahead| ahead.duration());
    let (amount, unit) = rough_time(distance.as_secs() + u64::from(distance.subsec_millis() >= 500));
    let span = format!("{amount}{unit:.1}");
    let is_future = time > now;
    match preposition {
        // The clocks of machines differ slightly.
        "since" if is_future => Some("for 0s".to_owned()),
        "since" => Some(format!("for {span}")),
        "until" if is_future => Some(format!("for the next {span}")),
        "until" => Some(format!("until {span} ago")),
        "at" if is_future => Some(format!("in {span}")),
        "at" => Some(format!("{span} ago")),
        _ => None,
    }
}

/// Parses RFC 3339 in UTC, or with an offset such as `+02:00`, which the times of schedules have.
fn parse(stamp: &str) -> Option<SystemTime> {
    if !stamp.is_ascii() {
        return None;
    }
    if stamp.ends_with('Z') {
        return humantime::parse_rfc3339(stamp).ok();
    }
    let (local, zone) = stamp.split_at(stamp.rfind(['+', '-'])?);
    let local = humantime::parse_rfc3339(&format!("{local}Z")).ok()?;
    let (hours, minutes) = zone[1..].split_once(':')?;
    let minutes = u64::from(hours.parse::<u8>().ok()?) * 60 + u64::from(minutes.parse::<u8>().ok()?);
    let offset = Duration::from_secs(minutes * 60);
    if zone.starts_with('+') { local.checked_sub(offset) } else { local.checked_add(offset) }
}

/// Converts seconds to the largest unit that gives a value of at least two. The unit's first letter
/// (`{unit:.1}`) is its symbol.
pub(crate) fn rough_time(s: u64) -> (u64, &'static str) {
    match s {
        0..120 => (s, "seconds"),
        120..7_200 => (s / 60, "minutes"),
        7_200..172_800 => (s / 3_600, "hours"),
        _ => (s / 86_400, "days"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_noon(sentence: &str) -> String {
        relative_to(sentence, SystemTime::UNIX_EPOCH + Duration::from_secs(12 * 3_600))
    }

    #[test]
    fn times_after_a_preposition_become_relative() {
        assert_eq!(at_noon("starting since 1970-01-01T11:59:48.000Z, so"), "starting for 12s, so");
        assert_eq!(at_noon("it ended at 1970-01-01T11:55:00Z"), "it ended 5m ago");
        assert_eq!(at_noon("next run at 1970-01-01T17:00:00+02:00"), "next run in 3h");
        assert_eq!(at_noon("frozen until 1970-01-04T12:00:00Z."), "frozen for the next 3d.");
    }

    #[test]
    fn options_and_readings_of_a_clock_stay_exact() {
        for sentence in
            ["--until 1970-01-01T11:55:00Z", "its clock is at 1970-01-01T11:55:00Z", "at T-é  at -"]
        {
            assert_eq!(at_noon(sentence), sentence);
        }
    }
}
