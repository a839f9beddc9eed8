//! What the everyday verbs act on. `commands::jobs::targets` resolves these arguments to jobs and tasks.

use std::{fmt, str::FromStr};

use api::{JobName, selector::Selector};
use clap::Args;

use crate::args::values::names::{Target, parse_job};

const FILE_ENDINGS: [&str; 5] = [".toml", ".json", ".yaml", ".yml", ".star"];
const PATH_BEGINNINGS: [&str; 3] = ["/", "./", "../"];

// No doc comment: clap would show it in place of the command's description.
// Both fields are optional. A verb that needs a target adds `#[command(mut_arg("names", required))]`.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Targets {
    /// Jobs, services, tasks (JOB/INDEX), stacks or files; job:NAME and stack:NAME are explicit
    #[arg(value_name = "NAME")]
    pub(crate) names: Vec<Name>,
    /// Select jobs by label: team=shop,tier!=db. Add owner=NAME for another owner's jobs
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub(crate) selector: Option<Selector>,
}

/// Makes a verb require a name or a selector.
pub(crate) fn required(names: clap::Arg) -> clap::Arg {
    names.required_unless_present("selector")
}

impl Targets {
    /// Parses the names for a verb that acts on whole jobs, and has other positional arguments too.
    pub(crate) fn of_jobs(words: &[String], selector: Option<&Selector>) -> Result<Targets, String> {
        let names = words.iter().map(|word| word.parse()).collect::<Result<Vec<Name>, String>>()?;
        let targets = Targets { names, selector: selector.cloned() };
        targets.check_whole_jobs()?;
        Ok(targets)
    }

    /// Rejects tasks, for a verb that would otherwise affect more than the user has named.
    pub(crate) fn check_whole_jobs(&self) -> Result<(), String> {
        for name in &self.names {
            if let Name::Job(Target { job, index: Some(_) }) = name {
                return Err(format!("{name} is a task, and this command acts on whole jobs, such as {job}"));
            }
        }
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty() && self.selector.is_none()
    }
}

/// Whether a word ends like the name of a file that covey reads, in any case.
pub(super) fn has_file_extension(word: &str) -> bool {
    let word = word.to_ascii_lowercase();
    FILE_ENDINGS.iter().any(|ending| word.ends_with(ending))
}

/// One name on the command line. Its form alone decides whether it is a file.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub(crate) enum Name {
    /// `NAME` or `OWNER/NAME`.
    JobOrStack(JobName),
    /// `job:NAME`, or a task.
    Job(Target),
    /// `stack:NAME`.
    #[display("the stack {_0}")]
    Stack(JobName),
    /// A name such as `my_db`, which only a Compose service can have.
    Service(String),
    /// A job file, a Compose file or a Starlark configuration.
    File(String),
}

impl FromStr for Name {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(job) = text.strip_prefix("job:") {
            return job.parse().map(Name::Job);
        }
        if let Some(stack) = text.strip_prefix("stack:") {
            return parse_job(stack).map(Name::Stack);
        }
        let is_file = text == "-"
            || has_file_extension(text)
            || PATH_BEGINNINGS.iter().any(|beginning| text.starts_with(beginning));
        if is_file {
            return Ok(Name::File(text.to_owned()));
        }
        let is_service = text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c));
        let target = match text.parse::<Target>() {
            Err(_) if is_service => return Ok(Name::Service(text.to_owned())),
            parsed => parsed?,
        };
        match target.index {
            Some(_) => Ok(Name::Job(target)),
            None => Ok(Name::JobOrStack(target.job)),
        }
    }
}

impl fmt::Display for Targets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts: Vec<String> = self.names.iter().map(Name::to_string).collect();
        parts.extend(self.selector.iter().map(|selector| format!("the jobs with {selector}")));
        f.write_str(&parts.join(", "))
    }
}
