//! `covey run --wait`: shows the progress of a job until it is settled.

pub(crate) mod diagnosis;
mod estimate;
mod excerpt;
mod growth;
mod progress;

use std::{collections::BTreeSet, ops::ControlFlow, time::Duration};

use api::{
    JobName, calls,
    documents::{
        domains::{CertificateState, DomainRoute},
        job::{JobDetails, JobState},
        node::Node,
    },
};
use ledger::{ROOT, UpdateState};
use model::{
    error::ErrorCode,
    job::{
        Job, Kind, document::hide_env, domain::Route, eligibility::PROXY_CONFIGURATION,
        quantity::format_duration,
    },
    task::State,
};
use serde_json::{Value, json};
use tokio::time::Instant;

use self::{
    diagnosis::AwaitedVersion,
    estimate::{Estimate, Tally},
    excerpt::Runs,
    progress::{Ports, Progress, UnreadyTask, Verdict},
};
use super::goal::time_left;
use crate::{
    args::values::times::DurationArg,
    commands::{
        observe::show::print_urls,
        waiting::{Step, Waiter},
    },
    document,
    failure::Failure,
    output::printable,
    session::Session,
};

pub(crate) use self::progress::Target;

/// How long to wait for an active placer that knows the new version.
const PLACER_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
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
pub(crate) async fn announce(
    jobs: &[Value],
    timeout: Option<DurationArg>,
    session: &Session,
) -> Result<(), Failure> {
    let unserved = until_served(jobs, timeout, session).await?;
    print_urls(jobs, &unserved, session)
}

/// Returns the document of the settled job. The caller passes it to [`announce`] once all jobs have settled.
pub(super) async fn settle(
    target: Target,
    timeout: Option<DurationArg>,
    session: &Session,
) -> Result<Value, Failure> {
    let Settled { mut document, how } = follow(&target, timeout, session).await?;
    Box::pin(growth::until_grown(&target.job, document::read(&document)?, session)).await?;
    hide_env(&mut document);
    print_remarks(&target.job, &document::read(&document)?);
    if !session.out.is_json() {
        session.out.print(&document, |_: &Value| format!("{} is settled: {how}", target.job))?;
    }
    Ok(document)
}

/// Waits until a job that the cell considers settled also accepts connections on its ports.
pub(crate) async fn until_listening(
    name: JobName,
    timeout: Option<DurationArg>,
    session: &Session,
) -> Result<(), Failure> {
    let details: JobDetails = session.read(calls::ShowJob { job: name.clone() }).await?;
    let target = Target::newest(&details, name);
    if Progress::of(&details, &target).ports == Ports::Closed {
        Box::pin(follow(&target, timeout, session)).await?;
    }
    Box::pin(growth::until_grown(&target.job, details, session)).await
}

/// A job that has settled, and whose ports are open.
struct Settled {
    document: Value,
    /// A description such as `2 tasks running`.
    how: String,
}

async fn follow(
    target: &Target,
    timeout: Option<DurationArg>,
    session: &Session,
) -> Result<Settled, Failure> {
    let name = &target.job;
    let hint = format!(
        "`covey show {name}` shows its status; `covey job abort {name}` undoes an update, `covey stop {name}` ends the job"
    );
    let waiter = Waiter::new(format!("the job {name} continues"), hint);
    let ports_timeout = if timeout.is_some() { Duration::MAX } else { CLOSED_PORTS_TIMEOUT };
    let mut settling = Settling::new(ports_timeout);
    let goal = async || -> Result<Step, Failure> { settling.check(target, &waiter, session).await };
    let awaited = [AwaitedVersion { job: name.clone(), version: target.version }];
    let ended = tokio::select! {
        ended = waiter.until(timeout, goal) => ended,
        _ = diagnosis::until_certain(&awaited, &waiter, session), if target.kind == Kind::Service => Ok(None),
    };
    waiter.clear();
    let late = ended?;
    match settling.last {
        Some((document, Progress { verdict: Verdict::Settled(how), ports: Ports::Open, .. })) => {
            Ok(Settled { document, how })
        }
        last => Err(unsettled(target, last, late, session).await),
    }
}

/// Prints what the nodes have to say about running tasks, such as that an image has files which they cannot use.
fn print_remarks(name: &JobName, details: &JobDetails) {
    let running = details.tasks.iter().filter(|task| task.state.is(State::Running));
    let remarks: BTreeSet<&str> = running.filter_map(|task| task.reason.as_deref()).collect();
    for remark in remarks.into_iter().filter(|remark| !remark.is_empty()) {
        say!("warning: {name}: {}", printable(remark));
    }
}

/// Explains why a version has not settled during a release. `index` is the task whose log is shown if the job has no tasks left.
pub(crate) async fn explain(
    awaited: AwaitedVersion,
    index: u32,
    late: Option<String>,
    session: &Session,
) -> Failure {
    let AwaitedVersion { job: name, version } = awaited;
    let Some(details) = session.try_read(calls::ShowJob { job: name.clone() }).await else {
        return unsettled(&Target::batch(name, version), None, late, session).await;
    };
    if details.job.state.is(JobState::Stopped) {
        let mut message = format!("{name} did not settle, and was stopped");
        let log = excerpt::last_lines(&name, index, &Runs::of(&details, None, version), session).await;
        message.extend(log.map(|log| format!("\n  last lines of the log of {name}/{index}:{log}")));
        return Failure::Unsettled { message, hint: format!("`covey logs {name}` shows its whole log") };
    }
    let target = match Job::from_document(&details.document) {
        Ok(job) => Target::of(&job, name, version),
        Err(_) => Target::without_definition(&details, name),
    };
    let progress = Progress::of(&details, &target);
    unsettled(&target, Some((json!(details), progress)), late, session).await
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

/// The goal that a job has settled and has had time to open its ports, or cannot settle.
struct Settling {
    /// The job's latest document, and what it means.
    last: Option<(Value, Progress)>,
    estimate: Estimate,
    placer_time_left: Duration,
    settled_at: Option<Instant>,
    ports_timeout: Duration,
}

impl Settling {
    fn new(ports_timeout: Duration) -> Self {
        Settling {
            last: None,
            estimate: Estimate::default(),
            placer_time_left: PLACER_TIMEOUT,
            settled_at: None,
            ports_timeout,
        }
    }

    /// Watches the job until there is a verdict, or until the cell ends its response.
    async fn check(&mut self, target: &Target, waiter: &Waiter, session: &Session) -> Result<Step, Failure> {
        let mut decided = false;
        let take = |document: Value| {
            let details: JobDetails = document::read(&document)?;
            let progress = Progress::of(&details, target);
            decided = progress.verdict != Verdict::InProgress;
            if !decided {
                let tally = Tally::of(&details);
                let line = match tally.and_then(|tally| self.estimate.update(tally, waiter.elapsed())) {
                    Some(time_left) => format!("{} ({time_left}): {progress}", target.job),
                    None => format!("{}: {progress}", target.job),
                };
                match tally {
                    Some(tally) => waiter.show_with_bar(line, tally.succeeded, tally.total),
                    None => waiter.show(line),
                }
            }
            self.last = Some((document, progress));
            Ok(if decided { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        };
        let watched = session.each_item(calls::Watch { job: target.job.clone() }, take).await;
        let may_retry = !self.placer_time_left.is_zero();
        match watched {
            Ok(()) if decided || !may_retry => {
                self.placer_time_left = PLACER_TIMEOUT;
                return Ok(self.check_ports(target, waiter));
            }
            // The placer has not applied the change yet, or no placer has been elected yet.
            Ok(()) => {}
            Err(Failure::Refused(refusal)) if refusal.code == ErrorCode::NoQuorum && may_retry => {}
            Err(why) => return Err(why),
        }
        self.placer_time_left = self.placer_time_left.saturating_sub(POLL_INTERVAL);
        Ok(Step::RetryAfter(POLL_INTERVAL))
    }

    /// Continues the wait while the job is settled but does not accept connections.
    fn check_ports(&mut self, target: &Target, waiter: &Waiter) -> Step {
        let Some((_, progress)) = &self.last else { return Step::Done };
        let waited = self.settled_at.get_or_insert_with(Instant::now).elapsed();
        let keeps_waiting = progress.ports == Ports::Closed && waited < self.ports_timeout;
        if !keeps_waiting || !matches!(progress.verdict, Verdict::Settled(_)) {
            return Step::Done;
        }
        waiter.show(format!("{}: {progress}", target.job));
        Step::RetryAfter((waited / 4).clamp(MIN_PORTS_INTERVAL, MAX_PORTS_INTERVAL))
    }
}

// Waits until the proxy serves the domains of settled jobs, so that `--wait` prints only URLs that work.

/// Enough to pull the proxy's image and to order a certificate.
const MAX_WAIT: Duration = Duration::from_secs(60);
/// Each poll reaches all nodes, so the interval doubles up to the maximum.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Why a URL is not known to work.
struct Obstacle {
    url: String,
    cause: String,
    hint: String,
    /// Whether somebody has to act, so that waiting is pointless.
    is_final: bool,
}

/// Waits for the domains of `jobs`, and returns the URLs that are still not served, after a note about each.
///
/// An unserved domain is not a failure, because users often change their DNS records only after a deployment.
async fn until_served(
    jobs: &[Value],
    timeout: Option<DurationArg>,
    session: &Session,
) -> Result<BTreeSet<String>, Failure> {
    let routes = jobs.iter().flat_map(|job| Route::all_in(&job["document"]));
    until_urls_served(routes.map(|route| route.url()).collect(), "the jobs continue", timeout, session).await
}

/// Like [`until_served`], for the URLs of routes. `goes_on` is shown if the user interrupts the wait.
pub(crate) async fn until_urls_served(
    urls: BTreeSet<String>,
    goes_on: &str,
    timeout: Option<DurationArg>,
    session: &Session,
) -> Result<BTreeSet<String>, Failure> {
    if urls.is_empty() {
        return Ok(urls);
    }
    if lacks_public_node(session).await {
        say!("note: no proxy serves your domains, because the cell has no public node");
        say!("hint: an admin can run `covey node label NODE public=true` for each node that they point to");
        return Ok(urls);
    }
    let waiter = Waiter::new(goes_on, "`covey why` shows whether the domains work");
    let mut obstacles: Vec<Obstacle> = urls.iter().map(|url| unconfirmed(url)).collect();
    let goal = async || -> Result<Step, Failure> {
        obstacles = find_obstacles(&urls, session).await;
        let Some(next) = obstacles.iter().find(|it| !it.is_final) else { return Ok(Step::Done) };
        waiter.show(format!("{}: {}", next.url, next.cause));
        Ok(waiter.back_off(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL))
    };
    let limit = DurationArg(timeout.map_or(MAX_WAIT, |timeout| timeout.0.min(MAX_WAIT)));
    waiter.until(Some(limit), goal).await?;
    for obstacle in &obstacles {
        say!("note: {} is not ready: {}", obstacle.url, obstacle.cause);
        say!("hint: {}", obstacle.hint);
    }
    Ok(obstacles.into_iter().map(|obstacle| obstacle.url).collect())
}

async fn find_obstacles(urls: &BTreeSet<String>, session: &Session) -> Vec<Obstacle> {
    // The certificates are read first, so that the proxy's confirmation covers them.
    let routes = session.try_read(calls::ListDomains {}).await.map(|list| list.items).unwrap_or_default();
    let is_loaded = is_proxy_current(session).await;
    let obstacle = |url: &String| match routes.iter().find(|route| route.url == *url && !route.stopped) {
        // Without a proxy no certificate can be issued, so the proxy is the cause to report.
        Some(route) if !is_loaded && route.failure.is_none() => Some(unconfirmed(url)),
        Some(route) if !has_certificate_if_needed(route) => Some(missing_certificate(route)),
        Some(_) if is_loaded => None,
        _ => Some(unconfirmed(url)),
    };
    urls.iter().filter_map(obstacle).collect()
}

fn has_certificate_if_needed(route: &DomainRoute) -> bool {
    // After a failed renewal, the old certificate is still served.
    let is_valid = route.expires.is_some() && !route.certificate.is(CertificateState::Expired);
    is_valid || route.url.starts_with("http:")
}

fn missing_certificate(route: &DomainRoute) -> Obstacle {
    let cause = route.failure.as_deref().unwrap_or("its certificate has not been issued yet");
    let hint = route.hint.as_deref().unwrap_or("covey keeps trying; `covey why` reports a failure");
    Obstacle {
        url: route.url.clone(),
        cause: printable(cause).into_owned(),
        hint: printable(hint).into_owned(),
        is_final: route.failure.is_some(),
    }
}

fn unconfirmed(url: &str) -> Obstacle {
    Obstacle {
        url: url.to_owned(),
        cause: "the proxy has not confirmed the route yet".to_owned(),
        hint: "`covey why root/covey-proxy` shows the state of the proxy".to_owned(),
        is_final: false,
    }
}

/// Whether a proxy is ready, and all running proxies have loaded the current routes and certificates.
async fn is_proxy_current(session: &Session) -> bool {
    let secret = JobName { owner: Some(ROOT.into()), name: PROXY_CONFIGURATION.into() };
    let call = calls::ShowPropagation { index: None, secret: Some(secret), renamed: None };
    // The placer may store the configuration during the first round, after a proxy has confirmed the old one.
    for _ in 0..2 {
        let state = session.try_read(call.clone()).await.unwrap_or_default();
        if state.index.is_none() || !state.pending.is_empty() {
            return false;
        }
    }
    true
}

/// Whether the cell is known to have no public node. The proxy's job cannot tell, because it may not exist yet.
async fn lacks_public_node(session: &Session) -> bool {
    let Some(nodes) = session.try_read(calls::ListNodes {}).await else { return false };
    let may_be_public = |node: &Node| match node.labels.get("public") {
        Some(value) => value == "true",
        // The labels that a node detects are unknown until its first report.
        None => node.version.is_none(),
    };
    !nodes.coverage.stale && !nodes.items.iter().any(may_be_public)
}
