//! `covey render`: the job documents of a configuration, and its tests.

use std::fmt::Write as _;

use serde_json::{Map, Value, json};

use crate::{
    args,
    configuration::{self, evaluate, explain},
    failure::Failure,
    jobfile::{self, JobFileError},
    output::Output,
    session::Session,
};

pub(super) async fn render(args: args::Render, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let arguments = configuration::arguments(&args.set)?;
    let found = evaluate(&args.file, arguments, args.test, args.cell_facts.as_deref(), session).await?;
    if args.test {
        return report(&args.file, &found, out);
    }
    print_jobs(&found.rendered.jobs, out)
}

/// As job files, or as a list of documents.
pub(super) fn print_jobs(jobs: &[Map<String, Value>], out: &mut Output) -> Result<(), Failure> {
    if out.is_json() {
        return out.print_json(&json!(jobs));
    }
    let texts = jobs.iter().map(|job| text(job, jobs.len() > 1)).collect::<Result<Vec<_>, Failure>>()?;
    out.print_text(texts.join("\n").trim_end())
}

/// The job file, with a line that names it if there are several.
fn text(job: &Map<String, Value>, is_one_of_several: bool) -> Result<String, Failure> {
    let text =
        jobfile::to_toml(job).map_err(|why| Failure::Arguments(format!("a job has no text: {why}")))?;
    let name = job.get("name").and_then(Value::as_str).unwrap_or_default();
    Ok(if is_one_of_several { format!("# {name}.toml\n{text}") } else { text })
}

fn report(file: &str, found: &render::Found, out: &mut Output) -> Result<(), Failure> {
    let tests = &found.rendered.tests;
    if tests.is_empty() {
        let message = format!("{file} has no tests: their names begin with test_");
        return Err(Failure::Arguments(message));
    }
    let errors: Vec<(&str, Option<JobFileError>)> = tests
        .iter()
        .map(|test| (test.name.as_str(), test.problem.as_ref().map(|problem| explain(problem, found))))
        .collect();
    let failed = errors.iter().filter(|(_, error)| error.is_some()).count();
    if out.is_json() {
        let test = |(name, error): &(&str, Option<JobFileError>)| json!({"name": name, "error": error.as_ref().map(ToString::to_string)});
        out.print_json(&json!({"tests": errors.iter().map(test).collect::<Vec<_>>(), "failed": failed}))?;
    } else {
        let mut text = String::new();
        for (name, error) in &errors {
            // Writing to a text cannot fail.
            let _ = match error {
                None => writeln!(text, "ok      {name}"),
                Some(error) => writeln!(text, "failed  {name}\n{}", error.explain()),
            };
        }
        out.print_text(&format!("{text}{} of {} tests passed", tests.len() - failed, tests.len()))?;
    }
    match failed {
        0 => Ok(()),
        _ => Err(Failure::TestsFailed { failed }),
    }
}
