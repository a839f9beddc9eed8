//! The results of benchmarks, and the Markdown table that `docs/performance.md` shows.

use std::array;
use std::fmt;
use std::time::Duration;

/// The unit of a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    /// A plain count of whatever the row describes.
    Count,
    Microseconds,
    Milliseconds,
    Seconds,
    Mib,
    MegabytesPerSecond,
    GigabitsPerSecond,
    Percent,
}

impl Unit {
    fn suffix(self) -> &'static str {
        match self {
            Unit::Count => "",
            Unit::Microseconds => " µs",
            Unit::Milliseconds => " ms",
            Unit::Seconds => " s",
            Unit::Mib => " MiB",
            Unit::MegabytesPerSecond => " MB/s",
            Unit::GigabitsPerSecond => " Gbit/s",
            Unit::Percent => " %",
        }
    }
}

/// A bound for covey's result.
#[derive(Clone, Copy, Debug)]
enum Goal {
    AtMost(f64),
    AtLeast(f64),
    /// A bound for the ratio of covey's result to the peer's or baseline's.
    RatioAtMost(f64),
    RatioAtLeast(f64),
}

/// The result of a peer or baseline from the same run, in the unit of its row.
#[derive(Debug)]
struct Comparison {
    name: String,
    value: f64,
}

/// One measurement of covey, with its comparison and goal. NaN means that the value was not measured, and
/// never meets a goal.
#[derive(Debug)]
pub(crate) struct Row {
    what: String,
    value: f64,
    unit: Unit,
    comparison: Option<Comparison>,
    goal: Option<Goal>,
    note: Option<String>,
    /// The row's short name in the summary, if it appears there.
    headline: Option<&'static str>,
}

impl Row {
    pub(crate) fn new(what: impl Into<String>, value: f64, unit: Unit) -> Self {
        Self { what: what.into(), value, unit, comparison: None, goal: None, note: None, headline: None }
    }

    /// A row that counts something that must not happen.
    pub(crate) fn expect_none(what: &str, count: usize) -> Self {
        Self::new(what, count as f64, Unit::Count).at_most(0.0)
    }

    /// Adds the result of a peer or baseline.
    pub(crate) fn against(self, name: &str, value: f64) -> Self {
        Self { comparison: Some(Comparison { name: name.to_owned(), value }), ..self }
    }

    pub(crate) fn at_most(self, goal: f64) -> Self {
        Self { goal: Some(Goal::AtMost(goal)), ..self }
    }

    pub(crate) fn at_least(self, goal: f64) -> Self {
        Self { goal: Some(Goal::AtLeast(goal)), ..self }
    }

    /// Sets a goal for the ratio of covey's result to the peer's or baseline's.
    pub(crate) fn ratio_at_most(self, goal: f64) -> Self {
        Self { goal: Some(Goal::RatioAtMost(goal)), ..self }
    }

    /// Like [`Row::ratio_at_most`], for a result that should be high.
    pub(crate) fn ratio_at_least(self, goal: f64) -> Self {
        Self { goal: Some(Goal::RatioAtLeast(goal)), ..self }
    }

    /// Says beside the number where the comparison is not like for like.
    pub(crate) fn note(self, text: impl Into<String>) -> Self {
        Self { note: Some(text.into()), ..self }
    }

    /// Repeats the row in the summary. With a name of at most 28 characters, the summary fits in 100 columns.
    pub(crate) fn headline(self, name: &'static str) -> Self {
        Self { headline: Some(name), ..self }
    }

    fn ratio(&self) -> Option<f64> {
        self.comparison.as_ref().map(|other| self.value / other.value)
    }

    fn misses_goal(&self) -> bool {
        let is_met = match self.goal {
            None => true,
            Some(Goal::AtMost(goal)) => self.value <= goal,
            Some(Goal::AtLeast(goal)) => self.value >= goal,
            Some(Goal::RatioAtMost(goal)) => self.ratio().is_some_and(|ratio| ratio <= goal),
            Some(Goal::RatioAtLeast(goal)) => self.ratio().is_some_and(|ratio| ratio >= goal),
        };
        !is_met
    }

    fn figure(&self, value: f64) -> String {
        if value.is_nan() { NOT_MEASURED.to_owned() } else { number(value) + self.unit.suffix() }
    }

    fn goal_text(&self) -> Option<String> {
        self.goal.map(|goal| match goal {
            Goal::AtMost(0.0) => "0".to_owned(),
            Goal::AtMost(goal) => format!("≤ {}", self.figure(goal)),
            Goal::AtLeast(goal) => format!("≥ {}", self.figure(goal)),
            Goal::RatioAtMost(goal) => format!("≤ {} ×", number(goal)),
            Goal::RatioAtLeast(goal) => format!("≥ {} ×", number(goal)),
        })
    }

    /// The cells of the row, for the columns after the benchmark's name.
    fn cells(&self) -> [String; 7] {
        let other = self.comparison.as_ref();
        let met = self.goal.map(|_| if self.misses_goal() { "**no**" } else { "yes" });
        let note = self.note.as_ref().map(|note| format!("<br>*{note}*")).unwrap_or_default();
        [
            format!("{}{note}", self.what),
            self.figure(self.value),
            other.map(|other| other.name.clone()).unwrap_or_default(),
            other.map(|other| self.figure(other.value)).unwrap_or_default(),
            self.ratio()
                .filter(|ratio| ratio.is_finite())
                .map(|ratio| number(ratio) + " ×")
                .unwrap_or_default(),
            self.goal_text().unwrap_or_default(),
            met.unwrap_or_default().to_owned(),
        ]
    }

    /// The cells of the row in the summary, if it appears there.
    fn summary_cells(&self) -> Option<[String; 5]> {
        let [_what, ours, peer, theirs, ratio, _goal, _met] = self.cells();
        Some([self.headline?.to_owned(), ours, peer, theirs, ratio])
    }
}

/// The row as a line of the progress output.
impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.what, self.figure(self.value))?;
        if let Some(other) = &self.comparison {
            write!(f, "; {}: {}", other.name, self.figure(other.value))?;
        }
        if let Some(goal) = self.goal_text() {
            write!(f, " (goal {goal}: {})", if self.misses_goal() { "MISSED" } else { "met" })?;
        }
        if let Some(note) = &self.note {
            write!(f, "\n    {note}")?;
        }
        Ok(())
    }
}

/// The results of one benchmark.
pub(crate) struct Outcome {
    pub(crate) benchmark: &'static str,
    /// `None` if the benchmark could not run.
    pub(crate) rows: Option<Vec<Row>>,
}

impl Outcome {
    /// Whether the benchmark has run and met all its goals.
    pub(crate) fn is_success(&self) -> bool {
        self.rows.as_ref().is_some_and(|rows| !rows.iter().any(Row::misses_goal))
    }
}

const NOT_MEASURED: &str = "not measured";
const HEADER: &str = "| benchmark | what is measured | covey | compared with | its result | ratio | goal | met |\n\
                      |---|---|--:|---|--:|--:|--:|---|\n";

const SUMMARY_HEADER: [&str; 5] = ["what is measured", "covey", "compared with", "its result", "ratio"];

/// The report of a run in Markdown: the summary, and then all rows.
pub(crate) fn document(outcomes: &[Outcome]) -> String {
    match summary(outcomes) {
        Some(summary) => format!("{summary}\n{}", table(outcomes)),
        None => table(outcomes),
    }
}

/// The table of the rows that have a headline, if there are any. It is aligned, so that it is readable in a terminal.
fn summary(outcomes: &[Outcome]) -> Option<String> {
    let rows = outcomes.iter().filter_map(|outcome| outcome.rows.as_ref()).flatten();
    let mut lines: Vec<[String; 5]> = rows.filter_map(Row::summary_cells).collect();
    if lines.is_empty() {
        return None;
    }
    lines.insert(0, SUMMARY_HEADER.map(str::to_owned));
    let widths: [usize; 5] = array::from_fn(|column| {
        lines.iter().map(|cells| cells[column].chars().count()).max().unwrap_or_default()
    });
    let [what, ours, peer, theirs, ratio] = widths;
    let left = |width: usize| "-".repeat(width);
    let right = |width: usize| "-".repeat(width - 1) + ":";
    lines.insert(1, [left(what), right(ours), left(peer), right(theirs), right(ratio)]);
    let align = |cells: &[String; 5]| {
        format!(
            "| {:what$} | {:>ours$} | {:peer$} | {:>theirs$} | {:>ratio$} |\n",
            cells[0], cells[1], cells[2], cells[3], cells[4]
        )
    };
    Some(lines.iter().map(align).collect())
}

/// The table of all rows.
fn table(outcomes: &[Outcome]) -> String {
    let mut text = HEADER.to_owned();
    for Outcome { benchmark, rows } in outcomes {
        let Some(rows) = rows else {
            text += &format!("| `{benchmark}` | | {NOT_MEASURED} | | | | | **no** |\n");
            continue;
        };
        for row in rows {
            text += &format!("| `{benchmark}` | {} |\n", row.cells().join(" | "));
        }
    }
    text
}

/// Runs a step of a long benchmark. A failure is only printed, so that the table keeps the results of the other steps.
pub(crate) fn attempt(what: &str, step: impl FnOnce() -> test_vms::Result<()>) {
    if let Err(why) = step() {
        println!("  cannot finish measuring {what}: {why}");
    }
}

/// Converts a duration to fractional milliseconds.
pub(crate) fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// Formats a number with three significant digits, but with all digits of its whole part and at most four decimals.
pub(crate) fn number(value: f64) -> String {
    let decimals = (2.0 - value.abs().log10().floor()).clamp(0.0, 4.0) as usize;
    let mut text = format!("{value:.decimals$}");
    if decimals > 0 {
        return text.trim_end_matches('0').trim_end_matches('.').to_owned();
    }
    let first_digit = usize::from(value < 0.0);
    for comma in (first_digit + 1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(comma, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_three_significant_digits() {
        let values = [0.0, 0.022_34, 1.5, 19.96, 100.0, 191.4, 8121.0, 1_298_000.0];
        assert_eq!(values.map(number), ["0", "0.0223", "1.5", "20", "100", "191", "8,121", "1,298,000"]);
    }

    #[test]
    fn a_note_stays_in_the_row_of_its_number() {
        let row = Row::new("start", 20.0, Unit::Milliseconds).note("crun has no daemon.");
        assert_eq!(row.cells()[..2], ["start<br>*crun has no daemon.*", "20 ms"]);
    }

    #[test]
    fn the_report_opens_with_the_headlines() {
        let start = || Row::new("start", 20.0, Unit::Microseconds).against("Docker", 200.0);
        let outcomes =
            [Outcome { benchmark: "a", rows: Some(vec![start(), start().headline("Start a task")]) }];
        assert_eq!(
            document(&outcomes).lines().take(4).collect::<Vec<_>>(),
            [
                "| what is measured | covey | compared with | its result | ratio |",
                "| ---------------- | ----: | ------------- | ---------: | ----: |",
                "| Start a task     | 20 µs | Docker        |     200 µs | 0.1 × |",
                "",
            ]
        );
    }

    #[test]
    fn the_table_shows_missed_goals_and_missing_results() {
        let start = || Row::new("start", 20.0, Unit::Milliseconds).against("Docker", 200.0);
        let rows = vec![
            start().ratio_at_most(0.5),
            start().at_most(15.0),
            Row::new("placed", f64::NAN, Unit::Count).at_least(1.0),
        ];
        let outcomes = [Outcome { benchmark: "a", rows: Some(rows) }, Outcome { benchmark: "b", rows: None }];
        assert_eq!(
            table(&outcomes).lines().skip(2).collect::<Vec<_>>(),
            [
                "| `a` | start | 20 ms | Docker | 200 ms | 0.1 × | ≤ 0.5 × | yes |",
                "| `a` | start | 20 ms | Docker | 200 ms | 0.1 × | ≤ 15 ms | **no** |",
                "| `a` | placed | not measured |  |  |  | ≥ 1 | **no** |",
                "| `b` | | not measured | | | | | **no** |",
            ]
        );
        assert!(!outcomes.iter().any(Outcome::is_success));
    }
}
