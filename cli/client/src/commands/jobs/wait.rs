//! `covey run --wait`: shows the progress of a job until it is settled.

pub(crate) mod diagnosis;
mod domains;
mod estimate;
mod excerpt;
mod progress;

use std::{io::IsTerminal, ops::ControlFlow, time::Duration};

use api::{calls, documents::job::JobDetails};
use indicatif::{ProgressBar, ProgressStyle};
use ledger::UpdateState;
use model::{
    error::ErrorCode,
    job::{Job, Kind, document::hide_env, quantity::format_duration},
};
use serde_json::{Value, json};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use self::{
    estimate::{Estimate, Tally},
    progress::{Ports, Progress, UnreadyTask, Verdict},
};
use super::goal::time_left;
use crate::{
    args::values::times::DurationArg, commands::observe::show::print_urls, document, failure::Failure,
    output::bar, session::Session,
};

pub(crate) use self::progress::Target;

/// How long to wait for an active placer that knows the new version.
const PLACER_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// When progress goes to a file or pipe, a state is printed only if it lasts this long.
const MIN_STATE_DURATION: Duration = Duration::from_secs(1);
const MAX_SILENCE: Duration = Duration::from_secs(10);
/// How long to wait for the ports of a running service, unless the user has set a timeout.
const CLOSED_PORTS_TIMEOUT: Duration = Duration::from_secs(120);
const MIN_PORTS_INTERVAL: Duration = Duration::from_millis(2);
const MAX_PORTS_INTERVAL: Duration = Duration::from_secs(1);

/// Follows each job until it is settled, and prints the result. With `--json`, the result is one document,
/// with multiple jobs listed under `jobs`.
///
/// Fails if a job cannot settle, after `timeout`, or on Ctrl-C. The jobs keep running in each case.
pub(crate) async fn until_settled(
    targets: impl IntoIterator<Item = Target>,
    timeout: Option<DurationArg>,
    session: &Session,
) -> Result<(), Failure> {
    let began = Instant::now();
    let mut jobs = Vec::new();
    for target in targets {
        jobs.push(settle(target, timeout, session).await?);
    }
    announce(&jobs, timeout.map(|timeout| time_left(timeout, began.elapsed())), session).await?;
    match jobs.as_slice() {
        _ if !session.out.is_json() => Ok(()),
        [job] => session.out.print_json(job),
        _ => session.out.print_json(&json!({"jobs": jobs})),
    }
}

/// Waits for the domains of settled jobs, and prints where the jobs can be reached.
pub(super) async fn announce(
    jobs: &[Value],
    timeout: Option<DurationArg>,
    session: &Session,
) -> Result<(), Failure> {
    let unserved = domains::until_served(jobs, timeout, session).await?;
    print_urls(jobs, &unserved, session)
}

/// Returns the document of the settled job. The caller passes it to [`announce`] once all jobs have settled.
pub(super) async fn settle(
    target: Target,
    timeout: Option<DurationArg>,
    session: &Session,
) -> Result<Value, Failure> {
    let name = &target.job;
    let display = Display::new();
    let mut last = None;
    let hint = format!(
        "`covey job show {name}` shows its status; `covey job abort {name}` undoes an update, `covey stop {name}` ends the job"
    );
    let ports_timeout = if timeout.is_some() { Duration::MAX } else { CLOSED_PORTS_TIMEOUT };
    let work = limited(timeout, follow(&target, ports_timeout, &mut last, &display, session));
    let late = display.during(work, &format!("the job {name} continues"), &hint).await?;
    match last {
        Some((mut document, Progress { verdict: Verdict::Settled(how), ports: Ports::Open, .. })) => {
            hide_env(&mut document);
            if !session.out.is_json() {
                session.out.print(&document, |_: &Value| format!("{name} is settled: {how}"))?;
            }
            Ok(document)
        }
        last => Err(unsettled(&target, last, late, session).await),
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

async fn unsettled(
    target: &Target,
    last: Option<(Value, Progress)>,
    late: Option<String>,
    session: &Session,
) -> Failure {
    let name = &target.job;
    let late = late.map_or(String::new(), |late| format!(" {late}"));
    let hint =
        format!("the job continues; `covey why {name}` shows how to fix it, `covey stop {name}` stops it");
    let Some((document, progress)) = last else {
        return Failure::Unsettled {
            message: format!("{name} did not settle{late}: the cell did not report its state"),
            hint,
        };
    };
    let mut message = format!("{name} did not settle{late}: {}", progress.counts);
    let diagnoses = diagnosis::of_version(name, target.version, session).await;
    if !diagnoses.is_empty()
        && let Ok(details) = document::read::<JobDetails>(&document)
    {
        // The progress of an update quotes the cause, which the diagnosis is about to give.
        let is_updating = details.update.as_ref().is_some_and(|update| update.state.is(UpdateState::Moving));
        if is_updating {
            message = format!("{name} did not settle{late}: the update is not complete");
        }
        // The blank lines keep the hint apart from the suggested command.
        message.push_str("\n\n");
        message.push_str(&diagnosis::describe(name, &details, &diagnoses, session).await);
        let hint = if details.job.version < target.version {
            "to retry this version unchanged, repeat the command with --again".to_owned()
        } else if details.job.has_ended() {
            format!("`covey why {name}` shows this again")
        } else if is_updating && let Ok(job) = Job::from_document(&details.document) {
            let action = if job.update.rollback { "rolls it back" } else { "halts it" };
            let deadline = format_duration(job.update.deadline_ms);
            format!("the update continues, and covey {action} if it makes no progress for {deadline}")
        } else {
            format!("the job continues; `covey stop {name}` stops it")
        };
        return Failure::Unsettled { message, hint };
    }
    let hint = match &progress.verdict {
        Verdict::Never(_) if progress.unready.iter().all(|task| task.text.is_empty()) => {
            format!(
                "correct the file and run it again, or retry this version with --again; `covey job history {name}` lists the versions"
            )
        }
        Verdict::Never(_) => format!("`covey why {name}` shows how to fix it"),
        Verdict::Settled(_) => format!(
            "the job continues; `covey why {name}` shows where it must listen; a slow program needs a longer --timeout"
        ),
        Verdict::InProgress => hint,
    };
    if let Verdict::Never(Some(reason)) = &progress.verdict {
        message.push_str(&format!("\n  {reason}"));
    }
    for UnreadyTask { task, text, .. } in progress.unready.iter().filter(|task| !task.text.is_empty()) {
        message.push_str(&format!("\n  {task}: {text}"));
    }
    if let Some(failed) = progress.unready.iter().find(|task| task.ran)
        && let Some(lines) = excerpt::last_lines(&target.job, failed.index, &failed.runs, session).await
    {
        message.push_str(&format!("\n  last lines of the log of {}:{lines}", failed.task));
    }
    Failure::Unsettled { message, hint }
}

/// Follows a job until it has settled and has had time to open its ports, or until its failure is certain.
async fn follow(
    target: &Target,
    ports_timeout: Duration,
    last: &mut Option<(Value, Progress)>,
    display: &Display,
    session: &Session,
) -> Result<(), Failure> {
    tokio::select! {
        ended = watch_ports(target, ports_timeout, last, display, session) => ended,
        () = diagnosis::until_certain(&target.job, target.version, session), if target.kind == Kind::Service => Ok(()),
    }
}

/// Repeats [`watch()`] while the job is settled but does not accept connections.
async fn watch_ports(
    target: &Target,
    ports_timeout: Duration,
    last: &mut Option<(Value, Progress)>,
    display: &Display,
    session: &Session,
) -> Result<(), Failure> {
    let mut settled_at: Option<Instant> = None;
    loop {
        watch(target, last, display, session).await?;
        let Some((_, progress)) = last.as_ref() else { return Ok(()) };
        let waited = settled_at.get_or_insert_with(Instant::now).elapsed();
        let keeps_waiting = progress.ports == Ports::Closed && waited < ports_timeout;
        if !keeps_waiting || !matches!(progress.verdict, Verdict::Settled(_)) {
            return Ok(());
        }
        display.show(format!("{}: {progress}", target.job));
        sleep((waited / 4).clamp(MIN_PORTS_INTERVAL, MAX_PORTS_INTERVAL)).await;
    }
}

/// Watches until the target version is settled, or cannot settle. `last` gets each new state.
async fn watch(
    target: &Target,
    last: &mut Option<(Value, Progress)>,
    display: &Display,
    session: &Session,
) -> Result<(), Failure> {
    let mut left = PLACER_TIMEOUT;
    let mut decided = false;
    let began = Instant::now();
    let mut estimate = Estimate::default();
    loop {
        let take = |document| {
            let details: JobDetails = document::read(&document)?;
            let progress = Progress::of(&details, target);
            decided = progress.verdict != Verdict::InProgress;
            if !decided {
                let tally = Tally::of(&details);
                let line = match tally.and_then(|tally| estimate.update(tally, began.elapsed())) {
                    Some(time_left) => format!("{} ({time_left}): {progress}", target.job),
                    None => format!("{}: {progress}", target.job),
                };
                match tally {
                    Some(tally) => display.show_batch(line, tally),
                    None => display.show(line),
                }
            }
            *last = Some((document, progress));
            Ok(if decided { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        };
        match session.each_item(calls::Watch { job: target.job.clone() }, take).await {
            Ok(()) if decided || left.is_zero() => return Ok(()),
            // The placer has not applied the change yet, or no placer has been elected yet.
            Ok(()) => {}
            Err(Failure::Refused(refusal)) if refusal.code == ErrorCode::NoQuorum && !left.is_zero() => {}
            Err(why) => return Err(why),
        }
        sleep(POLL_INTERVAL).await;
        left = left.saturating_sub(POLL_INTERVAL);
    }
}

/// Shows progress on stderr. On a terminal, one line is updated in place. Otherwise, a line is printed for
/// each state that persists.
pub(crate) enum Display {
    Live(ProgressBar),
    Lines(watch::Sender<Line>),
}

/// A state for a file or pipe.
#[derive(Debug, Clone, Default)]
pub(crate) struct Line {
    text: String,
    /// How long nothing else is printed after this line.
    pause: Duration,
}

impl Display {
    pub(crate) fn new() -> Self {
        if !std::io::stderr().is_terminal() {
            let (lines, shown) = watch::channel(Line::default());
            tokio::spawn(print_lasting(shown));
            return Display::Lines(lines);
        }
        let bar = bar("{spinner} {wide_msg} {elapsed}");
        bar.enable_steady_tick(Duration::from_millis(100));
        Display::Live(bar)
    }

    pub(crate) fn show(&self, text: String) {
        self.show_line(Line { text, pause: Duration::ZERO });
    }

    /// Adds a progress bar on a terminal. A pipe gets fewer lines, because each task that ends changes the state.
    fn show_batch(&self, text: String, tally: Tally) {
        if let Display::Live(bar) = self
            && let Ok(style) = ProgressStyle::with_template("{bar:20} {wide_msg} {elapsed}")
        {
            bar.set_length(tally.total);
            bar.set_position(tally.succeeded);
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

    /// Waits for `work`, and then clears the progress display. On Ctrl-C, fails with `goes_on` and `hint`.
    pub(crate) async fn during<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
        goes_on: &str,
        hint: &str,
    ) -> Result<T, Failure> {
        let ended = tokio::select! {
            // Polled in this order, so that the signal handler is installed before anything is shown.
            biased;
            _ = tokio::signal::ctrl_c() => Err(Failure::Interrupted { goes_on: goes_on.into(), hint: hint.into() }),
            ended = work => ended,
        };
        if let Display::Live(bar) = self {
            bar.finish_and_clear();
        }
        ended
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
