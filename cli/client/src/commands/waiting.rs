//! The loop in which commands wait for the cell. It owns the polling, the progress lines, the timeout and Ctrl-C.
//!
//! A goal is an async closure that asks the cell once, shows what is missing, and returns a [`Step`].

mod display;

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use self::display::Display;
use crate::{args::values::times::DurationArg, failure::Failure};

const RECONNECT_INTERVAL: Duration = Duration::from_millis(250);

/// The result of checking a goal once.
pub(crate) enum Step {
    /// There is nothing more to wait for.
    Done,
    /// The goal must be checked again after this pause.
    RetryAfter(Duration),
}

/// Waits for one goal, and shows the progress on stderr.
pub(crate) struct Waiter {
    display: Display,
    began: Instant,
    goes_on: String,
    hint: String,
    outage_timeout: Duration,
}

impl Waiter {
    /// Starts the display. After Ctrl-C, `goes_on` tells the user what continues, and `hint` how to follow it.
    pub(crate) fn new(goes_on: impl Into<String>, hint: impl Into<String>) -> Self {
        Waiter {
            display: Display::new(),
            began: Instant::now(),
            goes_on: goes_on.into(),
            hint: hint.into(),
            outage_timeout: Duration::ZERO,
        }
    }

    /// Keeps checking after the session has given up reconnecting, until the last response is `outage_timeout` old.
    pub(crate) fn tolerating_outages(self, outage_timeout: Duration) -> Self {
        Waiter { outage_timeout, ..self }
    }

    /// Checks `goal` until it is done or fails, or until Ctrl-C. On a timeout, returns the text `within TIME`.
    pub(crate) async fn until(
        &self,
        time: Option<DurationArg>,
        goal: impl AsyncFnMut() -> Result<Step, Failure>,
    ) -> Result<Option<String>, Failure> {
        // The box keeps the futures of all waiting commands small.
        self.during(limited(time, Box::pin(self.poll(goal)))).await
    }

    async fn poll(&self, mut goal: impl AsyncFnMut() -> Result<Step, Failure>) -> Result<(), Failure> {
        let mut answered = Instant::now();
        loop {
            let pause =
                match goal().await {
                    Ok(Step::Done) => return Ok(()),
                    Ok(Step::RetryAfter(pause)) => {
                        answered = Instant::now();
                        pause
                    }
                    Err(
                        Failure::Connect { .. } | Failure::ConnectionLost { .. } | Failure::NoNodeAnswers(_),
                    ) if answered.elapsed() < self.outage_timeout => RECONNECT_INTERVAL,
                    Err(why) => return Err(why),
                };
            sleep(pause).await;
        }
    }

    /// Waits for `work` or Ctrl-C, and then clears the display. A request for which the cell waits needs no goal.
    pub(crate) async fn during<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let ended = tokio::select! {
            // Polled in this order, so that the signal handler is installed before anything is shown.
            biased;
            _ = tokio::signal::ctrl_c() => {
                Err(Failure::Interrupted { goes_on: self.goes_on.clone(), hint: self.hint.clone() })
            }
            ended = work => ended,
        };
        self.clear();
        ended
    }

    /// Shows what the goal is waiting for.
    pub(crate) fn show(&self, text: String) {
        self.display.show(text);
    }

    /// Like `show`, but adds a progress bar on a terminal.
    pub(crate) fn show_with_bar(&self, text: String, done: u64, total: u64) {
        self.display.show_with_bar(text, done, total);
    }

    /// Removes the progress line from the terminal.
    pub(crate) fn clear(&self) {
        self.display.clear();
    }

    /// Prints a text without disturbing the progress display.
    pub(crate) fn note(&self, text: &str) {
        self.display.note(text);
    }

    /// The time since the wait began.
    pub(crate) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Retries after a pause that starts at `min` and doubles up to `max`.
    pub(crate) fn back_off(&self, min: Duration, max: Duration) -> Step {
        Step::RetryAfter((self.elapsed() + min).min(max))
    }

    /// The error for a goal that was not reached, with the same hint as after Ctrl-C.
    pub(crate) fn unsettled(&self, message: String) -> Failure {
        Failure::Unsettled { message, hint: self.hint.clone() }
    }
}

/// Runs `work` with a time limit. On a timeout, returns the text `within TIME` for an error message.
pub(crate) async fn limited(
    time: Option<DurationArg>,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<Option<String>, Failure> {
    let time = time.map_or(Duration::MAX, |time| time.0);
    match timeout(time, work).await {
        Ok(done) => done.map(|()| None),
        Err(_) => Ok(Some(format!("within {}", humantime::format_duration(time)))),
    }
}
