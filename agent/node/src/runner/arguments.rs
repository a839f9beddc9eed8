//! The arguments and variables of a task's program, and the kernel's limits for them.

use std::collections::BTreeMap;

use agent_core::event::StartRun;
use model::job::{
    container::{Process, ProcessKind},
    document::MAX_ARGUMENT_BYTES,
    expand::expand,
};
use nix::sys::resource::{Resource, getrlimit};
use oci::supervisor::{self, Console, HookList, Hooks, NamedProcess, Processes};

use super::prepare::{Failure, impossible, lasting};

/// The timeout for all `post_start` hooks of a task together.
const POST_START_TIMEOUT_MS: u64 = 10 * 60 * 1000;

/// Merges the environment variables. Covey's and the job's variables override those of the image. The job's
/// variables may refer to the others.
pub(super) fn environment(
    image: &[String],
    given: &BTreeMap<String, String>,
    ports: &BTreeMap<String, u16>,
) -> Result<BTreeMap<String, String>, Failure> {
    let ours = |name: &str| {
        name.starts_with("COVEY_") || name.strip_prefix("PORT_").is_some_and(|port| ports.contains_key(port))
    };
    let mut env: BTreeMap<String, String> = image
        .iter()
        .filter_map(|pair| pair.split_once('='))
        .filter(|(name, _)| !ours(name))
        .map(|(name, value)| (name.to_string(), value.to_string()))
        .collect();
    let (own, jobs): (Vec<_>, Vec<_>) = given.iter().partition(|(name, _)| ours(name));
    env.extend(own.into_iter().map(|(n, v)| (n.clone(), v.clone())));
    let (names, values): (Vec<_>, Vec<_>) = jobs.into_iter().map(|(n, v)| (n.clone(), v.clone())).unzip();
    let values = expanded(&values, &env)?;
    env.extend(names.into_iter().zip(values));
    Ok(env)
}

pub(super) fn expanded(words: &[String], env: &BTreeMap<String, String>) -> Result<Vec<String>, Failure> {
    let mut left = max_size();
    let word = |word: &String| {
        let text = expand(word, env).map_err(impossible)?;
        left = left.checked_sub(text.len()).ok_or_else(too_large)?;
        Ok(text)
    };
    words.iter().map(word).collect()
}

/// The program and its arguments, from the job and the image.
pub(super) fn command_line(
    start: &StartRun,
    image: &oci_image::content::Image,
    env: &BTreeMap<String, String>,
) -> Result<Vec<String>, Failure> {
    let mut words = match (&start.spec.command, &start.spec.container.args) {
        (Some(command), _) => expanded(command, env)?,
        (None, Some(_)) => image.entrypoint.clone(),
        (None, None) => image.entrypoint.iter().chain(&image.cmd).cloned().collect(),
    };
    words.extend(expanded(start.spec.container.args.as_deref().unwrap_or_default(), env)?);
    match words.is_empty() {
        true => Err(impossible("the image names no program and the job has no command: set task.command")),
        false => Ok(words),
    }
}

/// The command line of the supervisor, which is the first process in a container with several processes.
pub(super) fn supervised(
    main: Vec<String>,
    start: &StartRun,
    env: &BTreeMap<String, String>,
    stop_signal: i32,
) -> Result<Vec<String>, Failure> {
    let container = &start.spec.container;
    let of = |kind: ProcessKind| {
        let processes = container.processes.iter().filter(move |p| p.kind == kind);
        processes.map(|p| named_process(p, env)).collect::<Result<Vec<NamedProcess>, Failure>>()
    };
    let post_start = HookList { processes: of(ProcessKind::PostStart)?, timeout_ms: POST_START_TIMEOUT_MS };
    // The other half of the grace period is left for the main process.
    let pre_stop = HookList { processes: of(ProcessKind::PreStop)?, timeout_ms: start.spec.grace_ms / 2 };
    let has_hooks = !post_start.processes.is_empty() || !pre_stop.processes.is_empty();
    let console = match container.tty {
        true => Some(Console::Terminal),
        false => container.stdin_open.then_some(Console::OpenInput),
    };
    let processes = Processes {
        main,
        init: of(ProcessKind::Init)?,
        side: of(ProcessKind::Side)?,
        last: of(ProcessKind::Final)?,
        grace_ms: start.spec.grace_ms,
        hooks: has_hooks.then_some(Hooks { post_start, pre_stop, stop_signal }),
        console,
        main_credentials: None,
    };
    let given = serde_json::to_string(&processes).map_err(lasting)?;
    Ok(vec![supervisor::PATH.to_string(), given])
}

fn named_process(process: &Process, env: &BTreeMap<String, String>) -> Result<NamedProcess, Failure> {
    let values: Vec<String> = process.env.values().cloned().collect();
    Ok(NamedProcess {
        name: process.name.clone(),
        command: expanded(&process.command, env)?,
        env: process.env.keys().cloned().zip(expanded(&values, env)?).collect(),
        workdir: process.workdir.clone(),
        user: process.user.clone(),
        credentials: None,
    })
}

/// Checks the size limits up front, because `execve` only fails with "Argument list too long" and does not
/// say which limit was exceeded.
pub(super) fn check_size(args: &[String], env: &[String]) -> Result<(), Failure> {
    let all = || env.iter().map(|text| ("variable", text)).chain(args.iter().map(|text| ("argument", text)));
    if let Some((what, text)) = all().find(|(_, text)| text.len() > MAX_ARGUMENT_BYTES) {
        // The message quotes nothing, because it becomes the task's reason, which all users see.
        return Err(impossible(format_args!(
            "one {what} has {} bytes, and Linux passes at most {MAX_ARGUMENT_BYTES} to a program in one {what}",
            text.len()
        )));
    }
    // For each string, the kernel also counts the terminating NUL and a pointer.
    let size: usize = all().map(|(_, text)| text.len() + 1 + size_of::<usize>()).sum();
    if size > max_size() { Err(too_large()) } else { Ok(()) }
}

/// The kernel's limit for all arguments and variables of a program together, in bytes: a quarter of the stack's limit, which
/// the container inherits, from 128 KiB to 6 MiB.
fn max_size() -> usize {
    let stack = getrlimit(Resource::RLIMIT_STACK).map_or(8 << 20, |(soft, _)| soft);
    usize::try_from(stack / 4).unwrap_or(usize::MAX).clamp(128 << 10, 6 << 20)
}

fn too_large() -> Failure {
    impossible(format_args!(
        "its arguments and variables have more than {} bytes together, the most that Linux passes to a program",
        max_size()
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use agent_core::event::Fault;

    use super::*;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(n, v)| (n.to_string(), v.to_string())).collect()
    }

    #[test]
    fn a_job_builds_on_the_images_variables_and_cannot_pass_for_another() {
        let image = ["PATH=/bin".to_string(), "COVEY_JOB=spoof".to_string(), "LANG=C".to_string()];
        let given = map(&[
            ("PATH", "${PATH}:/opt"),
            ("URL", "http://:${PORT_http}"),
            ("PORT_http", "20000"),
            ("COVEY_JOB", "web"),
        ]);
        let ports = BTreeMap::from([("http".to_string(), 20000)]);
        let env = environment(&image, &given, &ports).ok().unwrap();
        let wanted = map(&[
            ("COVEY_JOB", "web"),
            ("LANG", "C"),
            ("PATH", "/bin:/opt"),
            ("PORT_http", "20000"),
            ("URL", "http://:20000"),
        ]);
        assert_eq!(env, wanted);
        assert!(environment(&[], &map(&[("A", "${NOWHERE}")]), &ports).is_err());
    }

    #[test]
    fn a_port_variable_that_names_no_port_is_an_ordinary_variable() {
        let image = ["PORT_SMTP=25".to_string()];
        let env = environment(&image, &map(&[("PORT_MAIL", "${PORT_SMTP}")]), &BTreeMap::new());
        assert_eq!(env.ok().unwrap(), map(&[("PORT_MAIL", "25"), ("PORT_SMTP", "25")]));
    }

    #[test]
    fn what_the_kernel_would_refuse_is_named_and_not_tried() {
        let why = |args: &[String], env: &[String]| match check_size(args, env) {
            Ok(()) => String::new(),
            Err(failure) => {
                assert_eq!(failure.fault, Fault::Job);
                failure.why
            }
        };
        let text = |length: usize| "x".repeat(length);
        assert_eq!(why(&[text(131_071)], &[text(131_071)]), "");
        assert!(why(&[text(131_072)], &[]).starts_with("one argument has 131072 bytes"));
        assert!(why(&[], &[text(131_072)]).starts_with("one variable has 131072 bytes"));
        assert!(why(&vec![text(100_000); 63], &[]).contains("have more than"));
        // A short job may refer to a long variable many times.
        let env = [("BIG".to_string(), text(100_000))].into();
        assert!(
            expanded(&vec!["${BIG}".to_string(); 1000], &env)
                .is_err_and(|e| e.why.contains("have more than"))
        );
    }
}
