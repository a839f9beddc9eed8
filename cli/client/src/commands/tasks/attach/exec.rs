//! `covey exec`.

use std::{
    collections::BTreeMap,
    env,
    io::{self, BufReader, IsTerminal as _},
    thread,
};

use api::{
    calls,
    documents::{attach::ExecEnded, job::JobState},
};
use gossip::parts::{Part, Parts};
use tokio::io::AsyncRead;

use super::{
    CHUNK_SIZE, PartSender, next_part,
    terminal::{RawMode, size},
};
use crate::{
    args::{tasks::attach::Exec, values::names::TaskName},
    commands::jobs::{project, targets::resolve},
    document,
    failure::Failure,
    input::compose_file::{
        services::{CHOSEN, environment},
        settings,
    },
    os::{self, Input, SignalKind, signal},
    output::write_now,
    session::Session,
};

pub(crate) async fn exec(args: Exec, session: &Session) -> Result<(), Failure> {
    let (mut targets, command) = args.split().map_err(Failure::Arguments)?;
    project::prefer_service(&mut targets);
    let mut resolved = resolve(&targets, session).await?;
    resolved.narrow("has a running task", |item| {
        item.summary.as_ref().is_some_and(|job| job.running > 0 || job.state.is(JobState::Sleeping))
    })?;
    let [item] = resolved.items.as_slice() else {
        let jobs: Vec<String> = resolved.targets().map(ToString::to_string).collect();
        return Err(Failure::Arguments(format!("several jobs match ({}): name one", jobs.join(", "))));
    };
    let task = super::running_task(item.target.clone(), session).await?;
    let tty = !args.no_tty && (args.tty || (io::stdin().is_terminal() && io::stdout().is_terminal()));
    let known = match CHOSEN.get() {
        Some(project) => environment(&project.files, &project.options)?,
        None => settings::of_client(&[]).variables,
    };
    let env = settings::assigned(&args.env, &known);
    let command = TaskCommand { command, env, user: args.user, workdir: args.workdir, tty };
    run_in_task(task, command, session).await
}

/// A command to run beside a task's main process.
#[derive(Default)]
pub(crate) struct TaskCommand {
    pub(crate) command: Vec<String>,
    pub(crate) env: BTreeMap<String, String>,
    pub(crate) user: Option<String>,
    pub(crate) workdir: Option<String>,
    pub(crate) tty: bool,
}

/// Runs the command with this process's standard streams, and exits with its exit code.
pub(crate) async fn run_in_task(task: TaskName, args: TaskCommand, session: &Session) -> Result<(), Failure> {
    let TaskName { job, index } = task;
    let TaskCommand { command, mut env, user, workdir, .. } = args;
    // A terminal would alter the bytes of a file and interpret some as Ctrl-C. A pipe is allowed, because a
    // program may be sending keystrokes.
    let stdin = os::input();
    let tty = args.tty && stdin != Input::File;
    if args.tty && !tty {
        say!("note: -t has no effect, since standard input is a file");
    } else if tty && stdin == Input::Pipe {
        say!("warning: the terminal of -t changes what comes through the pipe; to send data, leave out -t");
    }
    if tty && let Ok(term) = env::var("TERM") {
        env.entry("TERM".to_owned()).or_insert(term);
    }
    let terminal = tty.then(size);
    let call = calls::Exec { job, index, command, env, user, workdir, terminal };
    let (_, (from, to)) = session.open_stream(call).await?;

    let _raw = if tty { RawMode::begin() } else { None };
    let sender = PartSender::new(to);
    let input = sender.clone();
    thread::spawn(move || {
        // An error is handled as the end of the input.
        let _ = io::copy(&mut BufReader::with_capacity(CHUNK_SIZE, io::stdin()), &mut &input);
        input.blocking_send(Part::InEnd)
    });
    let mut parts = Parts::new(from);
    let ended = run_until_exit(&mut parts, &sender, tty).await;
    if ended.is_err() {
        sender.hang_up(&mut parts).await;
    }
    match ended? {
        0 => Ok(()),
        code => Err(Failure::CommandExited(code)),
    }
}

/// Forwards output and signals until the command exits. Returns the exit code for this process.
async fn run_until_exit(
    parts: &mut Parts<impl AsyncRead + Unpin>,
    sender: &PartSender,
    tty: bool,
) -> Result<u8, Failure> {
    let listen = |kind| signal(kind).map_err(Failure::system("handle signals"));
    let mut resized = listen(SignalKind::window_change())?;
    let mut interrupts = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut hangup = listen(SignalKind::hangup())?;
    let mut interrupted = false;
    loop {
        tokio::select! {
            part = next_part(parts) => match part? {
                Part::Out(bytes) => write_now(io::stdout(), &bytes)?,
                Part::Err(bytes) => write_now(io::stderr(), &bytes)?,
                Part::Taken(bytes) => sender.window.add_permits(bytes as usize),
                Part::End(status) => return Ok(exit_code(document::read(&status)?)),
                _ => {}
            },
            Some(()) = resized.recv(), if tty => drop(sender.send(Part::Resize(size())).await),
            Some(()) = interrupts.recv() => {
                if interrupted {
                    return Ok(128 + 2);
                }
                // The first Ctrl-C goes to the command, so that it can clean up. The second ends this process.
                interrupted = true;
                // If the stream has broken, the next read reports it.
                let _ = sender.send(Part::Signal(2)).await;
            }
            Some(()) = terminate.recv() => return Err(Failure::CommandExited(128 + 15)),
            Some(()) = hangup.recv() => return Err(Failure::CommandExited(128 + 1)),
        }
    }
}

/// The exit code by the convention of shells: 128 plus the number of the signal that killed the command.
fn exit_code(status: ExecEnded) -> u8 {
    u8::try_from(status.code.or(status.signal.map(|signal| 128 + signal)).unwrap_or(125)).unwrap_or(255)
}
