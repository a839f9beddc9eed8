//! Makes sentences easy to read: wraps them at words, and turns their timestamps into relative times.

use std::time::{Duration, SystemTime};

use crate::os::{Stream, terminal_size};

/// Returns the number of columns of `stream`, or `None` if it is not a terminal or reports no size.
pub(crate) fn terminal_width(stream: &impl Stream) -> Option<usize> {
    terminal_size(stream).map(|size| usize::from(size.columns)).filter(|columns| *columns > 0)
}

/// Wraps the sentences in `text` if `stream` is a terminal. Pipes get whole lines, which `grep` can match.
pub(crate) fn fitted_to(stream: &impl Stream, text: &str) -> String {
    match terminal_width(stream) {
        Some(width) => wrap_text(text, width),
        None => text.to_owned(),
    }
}

// Turns the timestamps in sentences into relative times.
//
// Agents write exact times, because their sentences are stored and also reach programs. The client converts
// them at the moment at which a person reads them.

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

// Wraps text at words. A command stays on one line however long it is, so that it can be copied.

/// Programs that hints name without backticks.
const PROGRAMS: &str = "covey sudo docker podman systemctl journalctl timedatectl sysctl modprobe nft \
                        iptables ufw firewall-cmd apt apt-get chmod chown curl echo ssh";
/// Words with which a sentence continues after a command without backticks.
const SENTENCE_WORDS: &str =
    "shows says lists prints whether what which the that and or if is has does cannot";

/// Wraps the lines of `text` that are sentences. Tables, excerpts and whole documents stay as they are.
fn wrap_text(text: &str, width: usize) -> String {
    let is_document = text.starts_with('{') || text.lines().any(|line| line.starts_with("name = "));
    if is_document {
        return text.to_owned();
    }
    let fit = |line: &str| {
        let is_aligned = line.trim_start().contains("  ") || line.contains(" | ");
        if is_aligned || columns(line) <= width { line.to_owned() } else { wrap_line(line, width) }
    };
    text.split('\n').map(fit).collect::<Vec<_>>().join("\n")
}

/// Wraps one line. Its continuations are indented by two more spaces than the line itself.
pub(crate) fn wrap_line(line: &str, width: usize) -> String {
    let indent = line.len() - line.trim_start_matches(' ').len();
    let mut text = " ".repeat(indent);
    let mut column = indent;
    for (position, unit) in unbreakable_units(line).iter().enumerate() {
        let length = columns(unit);
        if position > 0 && column + 1 + length > width {
            column = indent + 2;
            text.push('\n');
            text.push_str(&" ".repeat(column));
        } else if position > 0 {
            text.push(' ');
            column += 1;
        }
        text.push_str(unit);
        column += length;
    }
    text
}

/// Splits a line into single words and whole commands.
fn unbreakable_units(line: &str) -> Vec<String> {
    let mut units: Vec<String> = Vec::new();
    for word in line.split_whitespace() {
        match units.last_mut() {
            Some(unit) if continues_command(unit, word) => {
                unit.push(' ');
                unit.push_str(word);
            }
            _ => units.push(word.to_owned()),
        }
    }
    units
}

/// Whether `unit` is the beginning of a command to which `word` belongs.
fn continues_command(unit: &str, word: &str) -> bool {
    let is_open = |quote: char| unit.matches(quote).count() % 2 == 1;
    if is_open('`') {
        return true;
    }
    let program = unit.trim_start_matches('(').split(' ').next().unwrap_or_default();
    if !PROGRAMS.split(' ').any(|known| known == program) {
        return false;
    }
    let has_ended =
        unit.ends_with([',', ';', ':', '.']) || SENTENCE_WORDS.split(' ').any(|known| known == word);
    is_open('"') || is_open('\'') || !has_ended
}

/// The number of characters in `text`, without its colour codes.
fn columns(text: &str) -> usize {
    anstream::adapter::strip_str(text).map(|part| part.chars().count()).sum()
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

#[cfg(test)]
mod wrap_tests {
    use super::*;

    #[test]
    fn sentences_wrap_at_words_below_their_label() {
        assert_eq!(
            wrap_text("ok\n  hint: one two three four\n", 16),
            "ok\n  hint: one two\n    three four\n"
        );
        assert_eq!(wrap_text("\x1b[31mone\x1b[0m two", 7), "\x1b[31mone\x1b[0m two");
    }

    #[test]
    fn a_command_is_never_broken() {
        for command in
            ["`ip link set eth0 up`", "covey set web memory=1g", "covey report sql 'a, b or c' --json"]
        {
            let wrapped = wrap_text(&format!("run {command} and wait"), 12);
            assert_eq!(wrapped, format!("run\n  {command}\n  and wait"));
        }
    }

    #[test]
    fn tables_excerpts_and_job_files_are_not_wrapped() {
        for text in ["web  running  for a while", "3 | image = 7", "name = \"web\"\nnote = \"a b c\""] {
            assert_eq!(wrap_text(text, 8), text);
        }
    }
}
