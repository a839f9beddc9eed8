//! Starts the process that evaluates, answers it, and ends it after some time.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom},
    os::unix::process::ExitStatusExt,
    path::Path,
    process::{Child, Command, ExitStatus, Stdio},
    sync::mpsc::{RecvTimeoutError, channel},
    thread,
    time::Duration,
};

use nix::{
    sys::{
        memfd::{MemFdCreateFlag, memfd_create},
        signal::{Signal, kill},
    },
    unistd::Pid,
};

use crate::{
    child::{MAX_CPU_S, MAX_MEMORY_GIB, PAGE_BYTES, SUBCOMMAND},
    message::{CellFacts, Place, Question, Rendered, Request, Source, problem, send},
    position::Position,
    sources::Sources,
};

/// Ends a process that is stopped, and therefore never reaches its limit of CPU time. It is long enough for a process that
/// gets only a small share of a busy machine.
const MAX_TIME: Duration = Duration::from_secs(15 * MAX_CPU_S);
/// Of all messages of the child.
const MAX_OUTPUT_BYTES: u64 = 64 << 20;

/// An evaluation with the files that it has read.
#[derive(Debug)]
pub struct Found {
    pub rendered: Rendered,
    /// Their names are those of the [places](Place).
    pub files: Vec<Source>,
    /// SHA-256 over names and texts of the files.
    pub digest: String,
}

/// The evaluation has not begun.
#[derive(Debug, thiserror::Error)]
pub enum Failed {
    #[error("cannot read {file}: {why}")]
    Read { file: String, why: String },
    #[error("cannot start a process for the evaluation: {0}")]
    Start(#[source] io::Error),
}

/// Evaluates `file` in a process of `program`, which must call [`child::main`](crate::child::main) for [`SUBCOMMAND`].
///
/// `cell` is asked at most once, and only if a file needs it. Blocks, at most some seconds beside that.
pub fn render(
    program: &Path,
    file: &Path,
    arguments: BTreeMap<String, String>,
    test: bool,
    cell: &mut dyn FnMut() -> Result<CellFacts, String>,
    print: &mut dyn FnMut(&str),
) -> Result<Found, Failed> {
    let unreadable = |why| Failed::Read { file: file.display().to_string(), why };
    let (mut sources, first) = Sources::open(file).map_err(unreadable)?;
    let (mut child, mut errors) = start(program).map_err(Failed::Start)?;
    let pid = Pid::from_raw(i32::try_from(child.id()).unwrap_or_default());
    let (done, is_done) = channel::<()>();
    let timer = thread::spawn(move || {
        let late = is_done.recv_timeout(MAX_TIME) == Err(RecvTimeoutError::Timeout);
        if late {
            // Nobody has waited for the process yet, so the pid is still its own.
            let _ = kill(pid, Signal::SIGKILL);
        }
        late
    });
    let request = Request { file: first, arguments, test };
    let result = serve(&mut child, &request, &mut sources, cell, print);
    drop(done);
    let is_late = timer.join().unwrap_or_default();
    // It has nothing more to do.
    let _ = child.kill();
    let status = child.wait().map_err(Failed::Start)?;
    let rendered = result.unwrap_or_else(|error| {
        let (file, start, text) = last_words(&mut errors);
        let place = sources.files.get(file).map(|file| Place { file: file.name.clone(), start, end: start });
        let message = match error.kind() {
            ErrorKind::QuotaExceeded => format!("this prints more than {} MiB", MAX_OUTPUT_BYTES >> 20),
            _ if is_late => format!("this takes more than {} s", MAX_TIME.as_secs()),
            _ => cause(status, &text),
        };
        Rendered { problems: vec![problem(message, place)], ..Rendered::default() }
    });
    Ok(Found { rendered, digest: sources.digest(), files: sources.files })
}

fn start(program: &Path) -> io::Result<(Child, File)> {
    let mut errors = File::from(memfd_create(c"covey-evaluation", MemFdCreateFlag::MFD_CLOEXEC)?);
    errors.set_len(PAGE_BYTES)?;
    // What the child writes comes behind its position.
    errors.seek(SeekFrom::Start(PAGE_BYTES))?;
    let child = Command::new(program)
        .arg(SUBCOMMAND)
        .env_clear()
        .current_dir("/")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(errors.try_clone()?)
        .spawn()?;
    Ok((child, errors))
}

/// Answers the child until it has a result. `QuotaExceeded`: it has written too much. Other errors: it has ended, or says
/// something else than expected.
fn serve(
    child: &mut Child,
    request: &Request,
    sources: &mut Sources,
    cell: &mut dyn FnMut() -> Result<CellFacts, String>,
    print: &mut dyn FnMut(&str),
) -> io::Result<Rendered> {
    let (mut to, from) = child.stdin.take().zip(child.stdout.take()).ok_or(ErrorKind::BrokenPipe)?;
    send(&mut to, request)?;
    let mut from = BufReader::new(from.take(MAX_OUTPUT_BYTES));
    let mut line = String::new();
    loop {
        line.clear();
        // At the end of the output the line is empty, and so not valid.
        from.read_line(&mut line)?;
        let question = serde_json::from_str(&line).map_err(|_| match from.get_ref().limit() {
            0 => ErrorKind::QuotaExceeded,
            _ => ErrorKind::InvalidData,
        })?;
        match question {
            Question::Read { path, from } => send(&mut to, &sources.read(&path, &from))?,
            Question::Cell => send(&mut to, &cell())?,
            Question::Print(text) => print(&text),
            Question::Done(rendered) => return Ok(rendered),
        }
    }
}

/// Where the child was, and what it wrote.
fn last_words(errors: &mut File) -> (usize, usize, String) {
    let mut position = [0; Position::BYTES];
    let mut text = String::new();
    // Without them the message has no place.
    let _ = errors.rewind().and_then(|()| errors.read_exact(&mut position));
    let _ = errors.seek(SeekFrom::Start(PAGE_BYTES)).and_then(|_| errors.read_to_string(&mut text));
    let (file, start) = Position::parse(position);
    (file, start, text)
}

/// Why the child has ended.
fn cause(status: ExitStatus, text: &str) -> String {
    let is_cpu = status.signal() == Some(Signal::SIGXCPU as i32);
    // A process whose soft limit equals the hard one may get SIGKILL instead.
    let is_killed = status.signal() == Some(Signal::SIGKILL as i32);
    let says = |words: &[&str]| words.iter().any(|word| text.contains(word));
    // Constants are computed before their statement begins.
    if is_cpu || is_killed {
        format!("this, or the statement after it, takes more than {MAX_CPU_S} s of CPU time")
    } else if says(&["overflowed its stack"]) {
        "this is nested too deeply".to_owned()
    } else if says(&["memory allocation of", "out of memory", "must not exceed", "capacity overflow"]) {
        format!("this, or the statement after it, needs more than {MAX_MEMORY_GIB} GiB of memory")
    } else {
        let text = text.lines().next().unwrap_or_default();
        format!("the evaluation has failed here ({status}): {text}")
    }
}
