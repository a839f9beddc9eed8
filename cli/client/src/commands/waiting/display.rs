//! The progress lines of a command that waits.

use std::{io::IsTerminal, time::Duration};

use indicatif::{ProgressBar, ProgressStyle};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use crate::output::bar;

/// When progress goes to a file or pipe, a state is printed only if it lasts this long.
const MIN_STATE_DURATION: Duration = Duration::from_secs(1);
const MAX_SILENCE: Duration = Duration::from_secs(10);

/// Shows progress on stderr. On a terminal, one line is updated in place. Otherwise, a line is printed for
/// each state that persists.
pub(super) enum Display {
    Live(ProgressBar),
    Lines(watch::Sender<Line>),
}

/// A state for a file or pipe.
#[derive(Debug, Clone, Default)]
pub(super) struct Line {
    text: String,
    /// How long nothing else is printed after this line.
    pause: Duration,
}

impl Display {
    pub(super) fn new() -> Self {
        if !std::io::stderr().is_terminal() {
            let (lines, shown) = watch::channel(Line::default());
            tokio::spawn(print_lasting(shown));
            return Display::Lines(lines);
        }
        let bar = bar("{spinner} {wide_msg} {elapsed}");
        bar.enable_steady_tick(Duration::from_millis(100));
        Display::Live(bar)
    }

    pub(super) fn show(&self, text: String) {
        self.show_line(Line { text, pause: Duration::ZERO });
    }

    /// A pipe gets fewer lines instead of a bar, because each item that ends changes the state.
    pub(super) fn show_with_bar(&self, text: String, done: u64, total: u64) {
        if let Display::Live(bar) = self
            && let Ok(style) = ProgressStyle::with_template("{bar:20} {wide_msg} {elapsed}")
        {
            bar.set_length(total);
            bar.set_position(done);
            bar.set_style(style);
        }
        self.show_line(Line { text, pause: MAX_SILENCE });
    }

    fn show_line(&self, line: Line) {
        match self {
            Display::Live(bar) => bar.set_message(line.text),
            // A repeated state is not a change, so it must not reset the timer.
            Display::Lines(lines) if lines.borrow().text == line.text => {}
            // Sending fails only if the printing task has ended.
            Display::Lines(lines) => drop(lines.send(line)),
        }
    }

    /// Prints a text that stays above the progress.
    pub(super) fn note(&self, text: &str) {
        match self {
            Display::Live(bar) => bar.suspend(|| say!("{text}")),
            Display::Lines(_) => say!("{text}"),
        }
    }

    pub(super) fn clear(&self) {
        if let Display::Live(bar) = self {
            bar.finish_and_clear();
        }
    }
}

/// Prints each line that stays unchanged for `MIN_STATE_DURATION`. If lines keep changing, prints the latest
/// one every `MAX_SILENCE`.
async fn print_lasting(mut lines: watch::Receiver<Line>) {
    let mut printed = String::new();
    while lines.changed().await.is_ok() {
        let silent = Instant::now();
        while let Ok(changed) = timeout(MIN_STATE_DURATION, lines.changed()).await {
            match changed {
                Ok(()) if silent.elapsed() < MAX_SILENCE => {}
                Ok(()) => break,
                // The wait is over, and the caller prints the outcome.
                Err(_) => return,
            }
        }
        let line = lines.borrow_and_update().clone();
        if line.text != printed {
            printed = line.text;
            say!("{printed}");
            sleep(line.pause).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_line_is_no_change() {
        let (lines, mut shown) = watch::channel(Line::default());
        let display = Display::Lines(lines);
        for (line, is_new) in [("2 left", true), ("2 left", false), ("1 left", true)] {
            display.show(line.into());
            assert_eq!(shown.borrow_and_update().has_changed(), is_new, "{line}");
        }
    }
}
