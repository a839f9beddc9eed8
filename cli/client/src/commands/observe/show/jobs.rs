//! `covey ps` and `covey show`.

use std::{collections::BTreeSet, io, time::SystemTime};

use api::{
    JobName, calls,
    documents::{
        List,
        job::{JobDetails, JobSummary},
        task::Task,
    },
};
use model::{
    error::ErrorCode,
    ids::JobKey,
    job::{document::hide_env, stack::Published},
};
use serde_json::{Value, json};

use crate::{
    args::{
        jobs::{
            show::{Ps, Show},
            targets::Targets,
        },
        values::names::{Target, TaskName},
    },
    commands::jobs::targets::{Resolved, resolve, resolve_among},
    document,
    failure::Failure,
    input::compose_file::services::CHOSEN,
    jobfile,
    output::{self, ListOptions, current_user, printable},
    session::Session,
};

pub(crate) async fn ps(args: Ps, session: &Session) -> Result<(), Failure> {
    // `covey compose ps` always has names, and scripts use it to learn what is running.
    let all = args.all || (!args.targets.names.is_empty() && CHOSEN.get().is_none());
    let options = ListOptions { all, wide: args.wide.is_wide(), now: SystemTime::now() };
    let quiet = args.quiet && !session.out.is_json();
    let mut response = session.ask(calls::ListJobs {}).await?;
    if !args.targets.is_empty() {
        let chosen = choose(&args.targets, &document::read(&response)?, session).await?;
        if !chosen.tasks.is_empty() {
            return list_tasks(&chosen, options, quiet, session).await;
        }
        document::retain(&mut response, |job| {
            document::parse::<JobSummary>(job).is_ok_and(|job| chosen.jobs.contains(&key_of(&job)))
        });
    }
    if quiet {
        let list: List<JobSummary> = document::read(&response)?;
        for job in list.items.iter().filter(|job| all || !job.has_ended()) {
            session.out.print_text(&output::full_name(&job.owner, &job.name, None))?;
        }
        return Ok(());
    }
    session.out.print(&response, |list: &List<JobSummary>| match &args.targets.selector {
        Some(selector) if list.items.is_empty() => format!("no job matches {selector}"),
        _ => {
            let mut list = list.clone();
            list.items.iter_mut().for_each(|job| adapt_urls(job, session));
            output::jobs(&list, options)
        }
    })
}

/// What `covey ps` lists.
#[derive(Default)]
struct Chosen {
    jobs: BTreeSet<JobKey>,
    tasks: BTreeSet<(JobKey, u32)>,
}

fn key_of(job: &JobSummary) -> JobKey {
    JobKey { owner: job.owner.clone(), name: job.name.clone() }
}

/// Unlike in a change, the selector matches the jobs of all owners, and may match nothing.
async fn choose(targets: &Targets, list: &List<JobSummary>, session: &Session) -> Result<Chosen, Failure> {
    let mut chosen = Chosen::default();
    if let Some(selector) = &targets.selector {
        chosen.jobs.extend(list.items.iter().filter(|job| selector.matches(job)).map(key_of));
    }
    let names = Targets { names: targets.names.clone(), selector: None };
    for item in resolve_among(&names, &list.items, session).await?.items {
        let job = match item.summary {
            Some(job) => job,
            // The cell's error suggests similar names.
            None => session.read(calls::ShowJob { job: item.target.job }).await?.job,
        };
        match item.target.index {
            Some(index) => chosen.tasks.insert((key_of(&job), index)),
            None => chosen.jobs.insert(key_of(&job)),
        };
    }
    Ok(chosen)
}

async fn list_tasks(
    chosen: &Chosen,
    options: ListOptions,
    quiet: bool,
    session: &Session,
) -> Result<(), Failure> {
    let mut response = session.ask(calls::ListTasks { job: None }).await?;
    let is_chosen = |task: Task| {
        let job = JobKey { owner: task.owner, name: task.job };
        chosen.jobs.contains(&job) || chosen.tasks.contains(&(job, task.index))
    };
    document::retain(&mut response, |task| document::parse::<Task>(task).is_ok_and(is_chosen));
    if quiet {
        let list: List<Task> = document::read(&response)?;
        for task in &list.items {
            session.out.print_text(&output::full_name(&task.owner, &task.job, Some(task.index)))?;
        }
        return Ok(());
    }
    session.out.print(&response, |tasks| output::tasks(tasks, true, options.wide, options.now))
}

pub(crate) async fn show(args: Show, session: &Session) -> Result<(), Failure> {
    let resolved = resolve(&args.targets, session).await?;
    if args.toml {
        return print_job_files(&resolved, session).await;
    }
    if session.out.is_json() && resolved.single().is_none() {
        let mut items = Vec::new();
        for Target { job, index } in resolved.targets().cloned() {
            items.push(match index {
                Some(index) => session.ask(calls::ShowTask { job, index }).await?,
                None => read_job(job, args.show_env, session).await?,
            });
        }
        return session.out.print_json(&json!({"items": items}));
    }
    let has_overview = !resolved.stacks.is_empty() && !session.out.is_json();
    if has_overview {
        let mut jobs: Vec<JobSummary> =
            resolved.items.iter().filter_map(|item| item.summary.clone()).collect();
        jobs.iter_mut().for_each(|job| adapt_urls(job, session));
        let options = ListOptions { all: true, wide: false, now: SystemTime::now() };
        session.out.print_text(&output::jobs(&output::list_of(jobs), options))?;
    }
    for (position, target) in resolved.targets().cloned().enumerate() {
        if has_overview || position > 0 {
            session.out.print_text("")?;
        }
        match target.index {
            Some(index) => super::task(TaskName { job: target.job, index }, session).await?,
            None => job(target.job, args.show_env, session).await?,
        }
    }
    Ok(())
}

async fn job(name: JobName, show_env: bool, session: &Session) -> Result<(), Failure> {
    let response = read_job(name, show_env, session).await?;
    session.out.print(&response, |details: &JobDetails| {
        let mut details = details.clone();
        adapt_urls(&mut details.job, session);
        let environment = if show_env { output::environment(&details) } else { String::new() };
        output::job(&details, SystemTime::now()) + &definition(&details.document) + &environment
    })
}

async fn read_job(job: JobName, show_env: bool, session: &Session) -> Result<Value, Failure> {
    let mut response = session.ask(calls::ShowJob { job }).await?;
    if !show_env {
        hide_env(&mut response);
    }
    Ok(response)
}

/// Formats a job's document for reading. Empty if the response does not include the document.
fn definition(document: &Value) -> String {
    let Some(document) = document.as_object() else { return String::new() };
    let file = jobfile::to_toml(document).unwrap_or_else(|why| format!("cannot be shown as TOML: {why}"));
    let mut text = "\ndefinition:\n".to_owned();
    for line in file.lines().filter(|line| !line.is_empty()) {
        text += &format!("  {}\n", printable(line));
    }
    text
}

/// Prints the stored documents unchanged, so that submitting one again changes nothing.
async fn print_job_files(resolved: &Resolved, session: &Session) -> Result<(), Failure> {
    let mut documents = Vec::new();
    let mut files = Vec::new();
    for target in resolved.targets() {
        let details = session.read(calls::ShowJob { job: target.job.clone() }).await?;
        // Several tasks can belong to one job.
        if !documents.contains(&details.document) {
            files.push(job_file(&details)?);
            documents.push(details.document);
        }
    }
    if session.out.is_json() {
        return session.out.print_items(&documents, resolved.single().is_some());
    }
    Ok(output::write_now(io::stdout(), jobtext::parts::join(&files).as_bytes())?)
}

fn job_file(details: &JobDetails) -> Result<String, Failure> {
    let JobSummary { name, owner, .. } = &details.job;
    if details.summary.is_some() {
        let message = format!("{name} has ended, and the cell keeps only a summary of it");
        return Err(Failure::new(ErrorCode::NotFound, message, None));
    }
    let Some(document) = details.document.as_object() else {
        let message = format!("you may not read the job files of `{owner}`");
        let hint = format!("an admin can grant it: covey user grant {} jobs:{owner}", current_user());
        return Err(Failure::new(ErrorCode::Denied, message, Some(&hint)));
    };
    jobfile::to_toml(document).map_err(|why| {
        let message = format!("{name} cannot be written as TOML: {why}");
        Failure::new(ErrorCode::Invalid, message, Some("add --json, which `covey run` accepts too"))
    })
}

/// Prints where jobs can be reached, given their [`JobDetails`]. Prints nothing with `--json`, or if no job has an address.
/// Leaves out the URLs in `unserved`.
pub(crate) fn print_urls(
    details: &[Value],
    unserved: &BTreeSet<String>,
    session: &Session,
) -> Result<(), Failure> {
    if session.out.is_json() {
        return Ok(());
    }
    let mut jobs = Vec::new();
    for response in details {
        let mut job = document::read::<JobDetails>(response)?.job;
        job.urls.retain(|url| !unserved.contains(url));
        adapt_urls(&mut job, session);
        jobs.push(job);
    }
    let text = output::jobs::list::urls(jobs);
    if !text.is_empty() {
        session.out.print_text(&text)?;
    }
    Ok(())
}

/// A remote user may not reach the address that the nodes use among themselves, for example behind a cloud's NAT.
fn adapt_urls(job: &mut JobSummary, session: &Session) {
    if let Some(node) = session.endpoint.nodes().first() {
        reach_through(job, node);
    }
}

/// Rewrites the URLs of published ports for display to a client that has connected to `node` (`HOST:PORT`).
fn reach_through(job: &mut JobSummary, node: &str) {
    let host = node.rsplit_once(':').map_or(node, |(host, _)| host);
    // Published ports are IPv4 only, and a loopback address may be a tunnel for the agent's port alone.
    if host.starts_with('[') || host.starts_with("127.") || host == "localhost" {
        return;
    }
    for port in job.published.iter().filter_map(|text| text.parse::<Published>().ok()) {
        let ending = format!(":{}", port.port);
        for url in
            job.urls.iter_mut().filter(|url| url.ends_with(&ending) && url.starts_with("udp:") == port.udp)
        {
            match port.address {
                None => *url = format!("{}://{host}{ending}", url.split(':').next().unwrap_or_default()),
                Some(address) if address.is_loopback() => url.push_str(" (on nodes)"),
                Some(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_remote_user_gets_urls_with_the_host_that_they_have_reached() {
        let mut job = JobSummary {
            published: vec!["8080:80".into(), "127.0.0.1:81:81".into()],
            urls: vec!["https://a.org".into(), "http://10.0.0.1:8080".into(), "tcp://127.0.0.1:81".into()],
            ..JobSummary::default()
        };
        reach_through(&mut job, "n1.example.org:7411");
        assert_eq!(
            job.urls,
            ["https://a.org", "http://n1.example.org:8080", "tcp://127.0.0.1:81 (on nodes)"]
        );
    }

    #[test]
    fn a_printed_job_file_is_read_as_the_same_document() {
        let document = json!({
            "name": "shop-web", "stack": "shop", "aliases": ["web"], "count": 2, "publish": ["80"],
            "task": {
                "image": "app:1", "cpu": "0.5", "ports": ["p80=80"], "env": {"A": "x$$y"},
                "files": [{"path": "/a", "content": "\n'\"\\\r\n\u{1b}"}, {"path": "/b", "base64": "/wA="}],
            },
            "override": [{"index": [1], "env": {"A": "b"}}],
        });
        let file = job_file(&JobDetails { document: document.clone(), ..JobDetails::default() }).unwrap();
        assert_eq!(jobfile::parse("-", &file, &[]).unwrap().document, document);
    }
}
