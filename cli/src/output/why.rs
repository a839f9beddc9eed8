//! The reasons why a job or task does not run (`covey why`).

use placement::{
    job::Band,
    resources::{CPU, DISK, MEMORY},
    task::State,
    why::exact_amount,
};
use wire::documents::{
    List,
    job::{JobDetails, JobState},
    why::{Fit, Why, WhyJob},
};

use super::{
    full_name, joined, notes, printable,
    table::{RowStyle, Table},
    text,
};

/// The largest tasks that fit, with amounts as in job files.
pub(crate) fn fit(list: &List<Fit>) -> String {
    let mut table =
        Table::fitting(&["BAND", ">PRIORITY", ">CPU", ">MEMORY", ">DISK", "NODE", "EVICTS", "OTHER"], false);
    for fit in &list.items {
        let [cpu, memory, disk] = [CPU, MEMORY, DISK].map(|name| exact_amount(name, fit.limit.get(name)));
        let others = fit.limit.0.iter().filter(|(name, _)| ![CPU, MEMORY, DISK].contains(&name.as_str()));
        let others: Vec<String> =
            others.map(|(name, amount)| format!("{}={amount}", printable(name))).collect();
        let evicts = text(if fit.evicts { "yes" } else { "no" });
        let cells = [
            text(&fit.band),
            text(fit.priority),
            cpu,
            memory,
            disk,
            text(&fit.node),
            evicts,
            others.join(","),
        ];
        table.row(RowStyle::Plain, cells);
    }
    let is_full = |band: &Band| !list.items.iter().any(|fit| fit.band.is(*band));
    let full =
        Band::ALL.into_iter().rev().filter(is_full).map(|band| format!("no task fits in the band {band}\n"));
    table.render("no node has room") + &full.collect::<String>() + &notes(&list.coverage)
}

/// The tasks of a job, and its name.
pub(crate) fn why_job(job: &WhyJob) -> String {
    let WhyJob { list, names } = job;
    let mut text = why_tasks(list);
    for problem in names {
        text.push_str(&format!("{}\n    {}\n", printable(&problem.text), printable(&problem.hint)));
    }
    text + &notes(&list.coverage)
}

fn why_tasks(list: &List<Why>) -> String {
    let (well, ill): (Vec<_>, Vec<_>) =
        list.items.iter().partition(|task| runs_or_succeeded(task) && task.obstacles.is_empty());
    // Tasks with the same reasons are shown once.
    let groups = ill.chunk_by(|one, other| {
        (&one.state, &one.reason, &one.obstacles, &one.fixes)
            == (&other.state, &other.reason, &other.obstacles, &other.fixes)
    });
    let mut text: String = groups.map(|group| why_task(group[0], group.len() - 1)).collect();
    text.push_str(&match (well.len(), text.is_empty()) {
        (0, true) => "the job has no tasks\n".to_owned(),
        (0, false) => String::new(),
        (_, true) => "no problems: all tasks run or have succeeded\n".to_owned(),
        (1, false) => "1 other task runs or has succeeded\n".to_owned(),
        (count, false) => format!("{count} other tasks run or have succeeded\n"),
    });
    text
}

/// A job without tasks.
pub(crate) fn why_no_tasks(details: &JobDetails) -> String {
    let job = &details.job;
    let name = full_name(&job.owner, &job.name, None);
    match job.state.is(JobState::Stopped) {
        true => {
            format!("{name} has no tasks: it was stopped; `covey run FILE` with its file starts it again\n")
        }
        false => format!("{name} has no tasks: its count is {}\n", job.count),
    }
}

/// One task.
pub(crate) fn why(task: &Why) -> String {
    why_task(task, 0)
}

fn runs_or_succeeded(task: &Why) -> bool {
    task.state.is(State::Running) || task.state.is(State::Succeeded)
}

/// Describes a task, and `more` tasks of the job with the same reasons.
fn why_task(why: &Why, more: usize) -> String {
    let (obstacles, fixes) = (&why.obstacles, &why.fixes);
    // The reason is often the text of the first obstacle: then it is not repeated.
    let reason =
        why.reason.as_ref().filter(|why| !why.is_empty() && !obstacles.iter().any(|o| o.text == **why));
    let reason = reason.map_or(String::new(), |reason| format!(": {}", printable(reason)));
    let (task, state) = (full_name(&why.owner, &why.job, Some(why.index)), text(&why.state));
    let mut text = match more {
        0 => format!("{task} is {state}{reason}\n"),
        more => format!("{task} and {more} more are {state}{reason}\n"),
    };
    if obstacles.is_empty() && runs_or_succeeded(why) {
        text.push_str("  no problems\n");
    } else if obstacles.is_empty() && reason.is_empty() {
        text.push_str("  the reason is not known yet; try again in a moment\n");
    }
    for obstacle in obstacles {
        text.push_str(&format!(
            "  {}{}\n",
            printable(&obstacle.text),
            nodes(&obstacle.nodes, &obstacle.text)
        ));
    }
    if !fixes.is_empty() {
        text.push_str("possible fixes, cheapest first:\n");
    }
    for fix in fixes {
        if !fix.command.is_empty() {
            text.push_str(&format!("  {}\n    ", printable(&fix.command)));
        }
        text.push_str(&format!("  {}\n", printable(&fix.text)));
    }
    if why.timed_out {
        text.push_str("the search for fixes ran out of time; `covey why --fit` shows what fits\n");
    }
    text
}

/// The nodes with this obstacle. Empty if its text (`said`) already names them.
fn nodes(nodes: &[String], said: &str) -> String {
    let names_it = |name: &String| said.split([' ', ':', ',']).any(|word| word == name);
    match nodes.iter().all(names_it) {
        true => String::new(),
        false => format!(" (on {})", joined(nodes, ", ")),
    }
}
