//! The reasons why a job or task does not run (`covey why`).

use api::documents::{
    List,
    job::{JobDetails, JobState, ScalingStatus},
    task::Condition,
    why::{Diagnosis, FailureStage, Fit, Why, WhyJob},
};
use ledger::UpdateState;
use model::{
    job::{Band, scaling::Hold},
    resources::{CPU, DISK, MEMORY},
    task::State,
};
use placement::why::exact_amount;

use crate::output::{
    full_name,
    jobs::job::count_explanation,
    joined, notes, pairs, printable,
    table::{Table, paragraph},
    tasks::condition_word,
    text,
    volumes::mirrors,
};

/// The largest tasks that fit, with amounts as in job files.
pub(crate) fn fit(list: &List<Fit>) -> String {
    let table = Table::fitting(&list.items, false)
        .column("BAND", |fit| text(&fit.band))
        .column(">PRIORITY", |fit| text(fit.priority))
        .column(">CPU", |fit| exact_amount(CPU, fit.limit.get(CPU)))
        .column(">MEMORY", |fit| exact_amount(MEMORY, fit.limit.get(MEMORY)))
        .column(">DISK", |fit| exact_amount(DISK, fit.limit.get(DISK)))
        .column("NODE", |fit| text(&fit.node))
        .column("EVICTS", |fit| text(if fit.evicts { "yes" } else { "no" }))
        .column("OTHER", |fit| {
            pairs(fit.limit.0.iter().filter(|(name, _)| ![CPU, MEMORY, DISK].contains(&name.as_str())), ",")
        });
    let is_full = |band: &Band| !list.items.iter().any(|fit| fit.band.is(*band));
    let full =
        Band::ALL.into_iter().rev().filter(is_full).map(|band| format!("no task fits in the band {band}\n"));
    table.render("no node has room") + &full.collect::<String>() + &notes(&list.coverage)
}

/// Describes a failure: its cause, the end of the log and the fixes. `task` names its first task, and each line of
/// `log` begins with a line break.
pub(crate) fn diagnosis(found: &Diagnosis, task: &str, log: Option<&str>) -> String {
    let more = found.indexes.len().saturating_sub(1);
    let tasks = if more == 0 { task.to_owned() } else { format!("{task} and {more} more") };
    let version = found.version;
    let condition = text(&found.condition);
    let subject = match found.stage.known() {
        Some(FailureStage::RolledBack) => format!("version {version} was rolled back because {tasks} failed"),
        Some(FailureStage::Updating) => format!("version {version} of {tasks} is not ready"),
        _ if condition == "failed" => format!("{tasks} failed"),
        _ if more == 0 => format!("{tasks} is {condition}"),
        _ => format!("{tasks} are {condition}"),
    };
    let mut lines = format!("{subject}\n");
    lines.push_str(&paragraph(&format!("cause: {}", printable(&found.cause))));
    lines.extend(found.place.iter().map(|place| paragraph(&format!("where: {}", printable(place)))));
    lines.extend(log.map(|log| format!("last lines of the log of {task}:{log}\n")));
    for (position, fix) in found.fixes.iter().enumerate() {
        let lead = if position == 0 { "try" } else { "or" };
        lines.push_str(&paragraph(&format!("{lead}: {}", printable(&fix.text))));
        // A command is never wrapped, so that it can be copied.
        if !fix.command.is_empty() {
            lines.push_str(&format!("  {}\n", printable(&fix.command)));
        }
    }
    lines
}

/// Explains a job's tasks that have no diagnosis, and any problems with reaching the job by name.
pub(crate) fn why_job(job: &WhyJob, backup_problem: Option<&str>) -> String {
    let WhyJob { list, names, excluded, diagnoses, scaling, mirrors } = job;
    let is_data_safe = backup_problem.is_none() && mirrors.iter().all(|mirror| mirror.status.is_healthy());
    let names = names.as_deref().unwrap_or_default();
    let problem = scaling.as_ref().and_then(scaling_problem);
    let mut text = problem.map(|problem| format!("{problem}\n")).unwrap_or_default();
    text.push_str(&why_tasks(list, diagnoses, names.is_empty() && problem.is_none() && is_data_safe));
    text.push_str(&mirrors::describe(mirrors));
    text.extend(backup_problem.map(|why| paragraph(&printable(why))));
    text.extend(excluded.iter().flatten().map(|why| format!("not on all nodes: {}\n", printable(why))));
    text.push_str(&count_explanation(scaling.as_ref()));
    for problem in names {
        text.push_str(&format!("{}\n    {}\n", crate::output::text(&problem.text), printable(&problem.hint)));
    }
    text + &notes(&list.coverage)
}

/// Summarizes what keeps an autoscaled service from following its load.
fn scaling_problem(status: &ScalingStatus) -> Option<&'static str> {
    match status.hold.as_ref()?.known()? {
        Hold::BadMetric => Some("the service cannot scale, because its metric has no usable value"),
        Hold::Max => Some("the load needs more tasks than `count.max` allows"),
        Hold::Quota => Some("the load needs more tasks than the quota allows"),
        _ => None,
    }
}

fn why_tasks(list: &List<Why>, diagnoses: &[Diagnosis], is_otherwise_well: bool) -> String {
    let others = list.items.iter().filter(|task| !diagnoses.iter().any(|found| found.explains(task.index)));
    let is_rolled_back = diagnoses.iter().any(|found| found.stage.is(FailureStage::RolledBack));
    let is_failing = !diagnoses.is_empty() && !is_rolled_back;
    let (well, ill): (Vec<_>, Vec<_>) =
        others.partition(|task| runs_or_succeeded(task) && task.obstacles.is_empty());
    let groups = ill.chunk_by(|one, other| match one.obstacles.is_empty() {
        true => other.obstacles.is_empty() && one.fixes == other.fixes && state(one) == state(other),
        false => (&one.obstacles, &one.fixes) == (&other.obstacles, &other.fixes),
    });
    let mut text: String = groups.map(why_group).collect();
    // A running task may still have a remark, such as that its volume started empty.
    let (remarked, well): (Vec<_>, Vec<_>) =
        well.into_iter().partition(|task| task.state.is(State::Running) && !reason(task).is_empty());
    text.push_str(&states(&remarked));
    text.push_str(&match (well.len(), text.is_empty() && !is_failing) {
        (0, true) => "the job has no tasks\n".to_owned(),
        (0, false) => String::new(),
        (_, true) if is_rolled_back => "all tasks run the earlier version\n".to_owned(),
        (_, true) if !is_otherwise_well => "all tasks run, but:\n".to_owned(),
        (_, true) => "no problems: all tasks run or have succeeded\n".to_owned(),
        (1, false) => "1 other task runs or has succeeded\n".to_owned(),
        (count, false) => format!("{count} other tasks run or have succeeded\n"),
    });
    text
}

/// Returns a note if the job's latest update was rolled back, or else an empty string.
pub(crate) fn rollback_note(details: &JobDetails) -> String {
    let update = details.update.as_ref().filter(|update| update.state.is(UpdateState::Back));
    update.map(|update| paragraph(&format!("note: {}", printable(&update.text)))).unwrap_or_default()
}

/// Explains why a job has no tasks.
pub(crate) fn why_no_tasks(details: &JobDetails) -> String {
    let job = &details.job;
    let name = full_name(&job.owner, &job.name, None);
    match job.state.is(JobState::Stopped) {
        true => {
            format!("{name} has no tasks: it was stopped; `covey start {name}` starts it again\n")
        }
        false if details.schedule.is_some() => {
            let next = crate::prose::relative_times(&printable(job.reason.as_deref().unwrap_or_default()));
            format!("{name} has a schedule: {next}\n`covey show {name}` lists its runs\n")
        }
        false if !job.excluded.is_empty() => {
            format!("{name} has no tasks, since no node fits:\n  {}\n", joined(&job.excluded, "\n  "))
        }
        false if details.scaling.is_some() => {
            format!("{name} has no tasks\n{}", count_explanation(details.scaling.as_ref()))
        }
        false => format!("{name} has no tasks: its count is {}\n", job.count),
    }
}

/// Explains the state of one task.
pub(crate) fn why(task: &Why) -> String {
    why_group(&[task]) + &mirrors::describe(task.mirror.as_slice())
}

fn runs_or_succeeded(task: &Why) -> bool {
    let is_ill = task.condition.is(Condition::Failing) || task.condition.is(Condition::Unhealthy);
    task.state.is(State::Running) && !is_ill || task.state.is(State::Succeeded)
}

/// The reason for the state of a task, without its obstacles: they are listed below it.
fn reason(task: &Why) -> &str {
    let whole = task.reason.as_deref().unwrap_or_default();
    let end = task.obstacles.iter().filter_map(|obstacle| whole.find(&obstacle.text)).min();
    end.map_or(whole, |end| whole[..end].trim_end_matches([':', ';', ' ']))
}

fn state(task: &Why) -> String {
    let word = condition_word(&task.condition, &task.state);
    match reason(task) {
        "" => word,
        reason => format!("{word}: {}", text(reason)),
    }
}

/// Formats one line for each group of consecutive tasks with the same state and reason.
fn states(tasks: &[&Why]) -> String {
    let line = |same: &[&Why]| {
        let name = full_name(&same[0].owner, &same[0].job, Some(same[0].index));
        let state = state(same[0]);
        // A task "is pending", but it "failed". The reason for a failure often says that already.
        let is_past = state.starts_with("failed") || state.starts_with("succeeded");
        let state =
            state.strip_prefix("failed: ").filter(|reason| reason.starts_with("failed ")).unwrap_or(&state);
        match same.len() - 1 {
            0 if is_past => format!("{name} {state}\n"),
            more if is_past => format!("{name} and {more} more {state}\n"),
            0 => format!("{name} is {state}\n"),
            more => format!("{name} and {more} more are {state}\n"),
        }
    };
    tasks.chunk_by(|one, other| state(one) == state(other)).map(line).collect()
}

/// Describes tasks that have the same obstacles and fixes.
fn why_group(tasks: &[&Why]) -> String {
    let Some(why) = tasks.first() else { return String::new() };
    let obstacles = &why.obstacles;
    let fixes = &why.fixes;
    let mut text = states(tasks);
    if obstacles.is_empty() && runs_or_succeeded(why) && reason(why).is_empty() {
        if why.mirror.as_ref().is_none_or(|mirror| mirror.status.is_healthy()) {
            text.push_str("  no problems\n");
        }
    } else if obstacles.is_empty() && reason(why).is_empty() {
        text.push_str("  the reason is not known yet; try again in a moment\n");
    }
    for obstacle in obstacles {
        text += &format!("  {}{}\n", printable(&obstacle.text), nodes(&obstacle.nodes, &obstacle.text));
        text.extend(obstacle.place.iter().map(|place| format!("    see {}\n", printable(place))));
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

/// Lists the nodes that have an obstacle. Returns an empty string if the obstacle's text, `said`, already
/// names them.
fn nodes(nodes: &[String], said: &str) -> String {
    let names_it = |name: &String| said.split([' ', ':', ',']).any(|word| word == name);
    if nodes.iter().all(names_it) { String::new() } else { format!(" (on {})", joined(nodes, ", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_that_cannot_follow_its_load_has_a_problem() {
        for hold in [Hold::BadMetric, Hold::Max, Hold::Quota, Hold::Min] {
            let scaling = ScalingStatus { hold: Some(hold.into()), ..ScalingStatus::default() };
            let mut job = WhyJob { scaling: Some(scaling), ..WhyJob::default() };
            job.list.items.push(Why { state: State::Running.into(), ..Why::default() });
            let shown = why_job(&job, None);
            assert_eq!(shown.contains("no problems"), hold == Hold::Min, "{shown}");
        }
    }
}
