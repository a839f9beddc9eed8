//! Verbs that connect to a running task: exec, cp, port-forward.

use std::{path::PathBuf, str::FromStr};

use api::selector::Selector;
use clap::Args;

use crate::args::{jobs::targets::Targets, values::names::Target};

/// Run a command in a running task
///
/// The command runs in the task's container, with the task's user, privileges and limits. Its stdin, stdout and stderr are
/// connected to this terminal or pipe, byte for byte. When the command ends, or `covey exec` is interrupted, all processes
/// that it started are killed. `covey report events` lists who ran which command.
///
/// Exit code: that of the command; 128 plus the signal number if a signal killed it; 125 if covey could not run it.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey exec web/0 -- cat /etc/hosts\n  covey exec web sh\n  covey exec --user 0 db/0 -- \
                        pg_dump app > app.sql\n  covey exec db/0 -- psql app < app.sql"
)]
pub(crate) struct Exec {
    /// Allocate a terminal [default: if standard input and output are terminals]
    #[arg(short, long)]
    pub(crate) tty: bool,
    /// Do not allocate a terminal
    #[arg(short = 'T', long)]
    pub(crate) no_tty: bool,
    /// For users of docker and kubectl. It has no effect: standard input is always connected
    #[arg(short, long, hide = true)]
    pub(crate) interactive: bool,
    /// User of the image, as USER[:GROUP], names or numbers [default: the task's]
    #[arg(short, long, value_name = "USER")]
    pub(crate) user: Option<String>,
    /// Working directory [default: the task's]
    #[arg(short, long, value_name = "DIR")]
    pub(crate) workdir: Option<String>,
    /// Set a variable, or pass on one of yours; may be repeated
    #[arg(short, long, value_name = "NAME[=VALUE]", value_parser = parse_variable)]
    pub(crate) env: Vec<String>,
    /// Select jobs by label: team=shop,tier!=db. Add owner=NAME for another owner's jobs
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub(crate) selector: Option<Selector>,
    /// A task, job, stack or file; a job means its first running task. Left out with -l
    #[arg(value_name = "NAME")]
    target: String,
    /// The command and its arguments
    #[arg(value_name = "CMD", required_unless_present = "selector", trailing_var_arg = true)]
    command: Vec<String>,
}

impl Exec {
    /// Returns the targets and the command. With a selector, the first word already belongs to the command.
    pub(crate) fn split(&self) -> Result<(Targets, Vec<String>), String> {
        let mut targets = Targets { names: Vec::new(), selector: self.selector.clone() };
        let mut command = self.command.clone();
        match self.selector {
            Some(_) => command.insert(0, self.target.clone()),
            None => targets.names.push(self.target.parse()?),
        }
        Ok((targets, command))
    }

    /// Completes "cannot …" in error messages.
    pub(crate) fn action(&self) -> String {
        match self.split() {
            Ok((targets, _)) => format!("run a command in {targets}"),
            Err(_) => "run a command".to_owned(),
        }
    }
}

fn parse_variable(text: &str) -> Result<String, String> {
    if text.is_empty() || text.starts_with('=') {
        return Err("must have the form NAME or NAME=VALUE".into());
    }
    Ok(text.to_owned())
}

/// Copy files between this machine and a task
///
/// One of SRC and DST is JOB/INDEX:PATH, a path in the task's container. The other is a local path, or - for
/// a tar archive on standard input or output. As with cp, the copy is placed inside DST if DST is a
/// directory. File modes are preserved. Copies in the container belong to the task's user, and local copies
/// belong to you. An interrupted copy leaves no partial files.
///
/// For a job with one task, JOB:PATH is enough. Begin a local path with ./ if it contains a colon.
///
/// A path in a volume also works while the task is stopped or crashing. The task cannot start during that copy.
///
/// After a task has ended or its job was stopped, you can still copy its other files for a day (`collect.ended`).
/// --previous copies them even if the task is running again, and falls back to an earlier job with the same name.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey task cp web/0:/var/log/app.log .\n  covey task cp site/ web/0:/srv\n  covey task cp db/0:/data - | tar t\n  covey \
                        task cp --previous web/0:/core .    files of the run before the last restart"
)]
pub(crate) struct Cp {
    /// Copy from the last run that has ended
    #[arg(long)]
    pub(crate) previous: bool,
    /// Source: JOB/INDEX:PATH, PATH or -
    #[arg(value_name = "SRC")]
    pub(crate) source: CopyPath,
    /// Destination: PATH, JOB/INDEX:PATH or -
    #[arg(value_name = "DST")]
    pub(crate) destination: CopyPath,
}

/// Source or destination of a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CopyPath {
    Task(Target, String),
    Local(PathBuf),
    /// Standard input or output.
    Stream,
}

impl FromStr for CopyPath {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        if text == "-" {
            return Ok(CopyPath::Stream);
        }
        match text.split_once(':') {
            // A job name cannot start with `.` or `/`.
            _ if text.starts_with(['.', '/']) => Ok(CopyPath::Local(text.into())),
            // A single letter is a drive. A job with such a name needs its index: `c/0:PATH`.
            Some((drive, _)) if cfg!(windows) && drive.len() == 1 => Ok(CopyPath::Local(text.into())),
            Some((task, path)) if task.parse::<Target>().is_ok() => {
                let task = task.parse()?;
                match path {
                    "" => Err(format!("{text} has no path; {text}/ is the root of the container")),
                    // Relative paths begin at the container's root.
                    path if !path.starts_with('/') => Ok(CopyPath::Task(task, format!("/{path}"))),
                    path => Ok(CopyPath::Task(task, path.to_owned())),
                }
            }
            _ => Ok(CopyPath::Local(text.into())),
        }
    }
}

/// Forward local ports to a task
///
/// Connections to 127.0.0.1:LOCAL are forwarded to the task, on any node and in any network mode. PORT is the name or number of
/// the task's port. Ends with Ctrl-C; restarts of the task do not interrupt it.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey task port-forward web/0 8080:http    then: curl http://127.0.0.1:8080/\n  covey \
                        task port-forward db/0 5432 9187:metrics"
)]
pub(crate) struct PortForward {
    /// The task, or a job's first running task
    #[arg(value_name = "JOB[/INDEX]")]
    pub(crate) target: Target,
    /// Local port (0: any free one) and the task's port [default: the same]
    #[arg(value_name = "LOCAL[:PORT]", required = true)]
    pub(crate) ports: Vec<PortMapping>,
}

/// `LOCAL[:PORT]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PortMapping {
    pub(crate) local: u16,
    pub(crate) port: String,
}

impl FromStr for PortMapping {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let form = || format!("`{text}` does not have the form LOCAL[:PORT], for example 8080:http or 5432");
        let (local, port) = text.split_once(':').unwrap_or((text, text));
        let local: u16 = local.parse().map_err(|_| form())?;
        let number = port.parse::<u32>().ok();
        if port.is_empty() || number.is_some_and(|number| number == 0 || number > 65_535) {
            return Err(form());
        }
        Ok(PortMapping { local, port: port.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_side_is_a_tasks_or_ones_own() {
        let read = |text: &str| text.parse::<CopyPath>();
        let task = |name: &str, path: &str| Ok(CopyPath::Task(name.parse().unwrap(), path.to_owned()));
        assert_eq!(read("web/0:/etc/hosts"), task("web/0", "/etc/hosts"));
        assert_eq!(read("ann/web/12:srv"), task("ann/web/12", "/srv"));
        assert_eq!(read("web/0:/a:b"), task("web/0", "/a:b"));
        assert_eq!(read("web:/w"), task("web", "/w"));
        for here in ["web", "./web/0:x", "/a/b:c", "C:x"] {
            assert_eq!(read(here), Ok(CopyPath::Local(here.into())));
        }
        assert_eq!(read("-"), Ok(CopyPath::Stream));
        assert!(read("web/0:").unwrap_err().contains("has no path"));
    }

    #[test]
    fn a_mapping_has_one_port_here_and_one_there() {
        let read = |text: &str| text.parse::<PortMapping>();
        let mapping = |local, port: &str| Ok(PortMapping { local, port: port.to_owned() });
        assert_eq!(read("8080:http"), mapping(8080, "http"));
        assert_eq!(read("0:80"), mapping(0, "80"));
        assert_eq!(read("5432"), mapping(5432, "5432"));
        for bad in ["", "http", "8080:", "8080:0", "70000", "80:70000", "0"] {
            assert!(read(bad).unwrap_err().contains("LOCAL[:PORT]"), "{bad}");
        }
    }
}
