//! Starts the evaluation process, serves its requests, and kills it after a timeout.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom},
    path::Path,
    process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio},
    sync::mpsc::{RecvTimeoutError, channel},
    thread,
    time::Duration,
};

use crate::{
    child::SUBCOMMAND,
    message::{CellFacts, Place, Question, Rendered, Request, Source, problem, send},
    os::{self, MAX_CPU_S, MAX_MEMORY_GIB, PAGE_BYTES},
    position::Position,
    sources::Sources,
};

/// The wall-clock limit. It catches a stopped process, which would never reach its CPU time limit, but is
/// long enough for one that gets only a small share of a busy machine.
const MAX_TIME: Duration = Duration::from_secs(15 * MAX_CPU_S);
/// The limit on the total size of the child's messages.
const MAX_OUTPUT_BYTES: u64 = 64 << 20;

/// The result of an evaluation, with the files that it read.
#[derive(Debug)]
pub struct Found {
    pub rendered: Rendered,
    /// The files that were read. Each [`Place`] refers to one of them by name.
    pub files: Vec<Source>,
    /// The SHA-256 of the files' names and contents.
    pub digest: String,
}

/// An error that prevented the evaluation from starting.
#[derive(Debug, thiserror::Error)]
pub enum Failed {
    #[error("cannot read {file}: {why}")]
    Read { file: String, why: io::Error },
    #[error("cannot start a process for the evaluation: {0}")]
    Start(#[source] io::Error),
}

/// Evaluates `file` in a new process of `program`, which must call [`child::main`](crate::child::main) for
/// [`SUBCOMMAND`].
///
/// `cell` is called at most once, and only if a file needs it. Apart from that call, this function blocks no
/// longer than the evaluation's time limit.
pub fn render(
    program: &Path,
    file: &Path,
    arguments: BTreeMap<String, String>,
    test: bool,
    cell: &mut dyn FnMut() -> io::Result<CellFacts>,
    print: &mut dyn FnMut(&str),
) -> Result<Found, Failed> {
    let unreadable = |why| Failed::Read { file: file.display().to_string(), why };
    let (mut sources, first) = Sources::open(file).map_err(unreadable)?;
    let (mut child, mut errors) = start(program).map_err(Failed::Start)?;
    let pipes = child.stdin.take().zip(child.stdout.take());
    let (done, is_done) = channel::<()>();
    let timer = thread::spawn(move || {
        let is_late = is_done.recv_timeout(MAX_TIME) == Err(RecvTimeoutError::Timeout);
        // The child is late or has nothing left to do. It may have exited already.
        let _ = child.kill();
        child.wait().map(|status| (status, is_late))
    });
    let request = Request { file: first, arguments, test };
    let result = match pipes {
        Some((to, from)) => serve(to, from, &request, &mut sources, cell, print),
        None => Err(ErrorKind::BrokenPipe.into()),
    };
    drop(done);
    let ended = timer.join().unwrap_or_else(|_| Err(io::Error::other("its timer has failed")));
    let (status, is_late) = ended.map_err(Failed::Start)?;
    let rendered = result.unwrap_or_else(|error| {
        let (file, start, text) = read_crash_report(&mut errors);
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
    let mut errors = os::unnamed_file()?;
    errors.set_len(PAGE_BYTES)?;
    // The child's output goes after the page that holds its position.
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

/// Serves the child's requests until it sends its result.
///
/// # Errors
/// Returns `QuotaExceeded` if the child wrote too much. Any other error means that it exited or sent
/// something unexpected.
fn serve(
    mut to: ChildStdin,
    from: ChildStdout,
    request: &Request,
    sources: &mut Sources,
    cell: &mut dyn FnMut() -> io::Result<CellFacts>,
    print: &mut dyn FnMut(&str),
) -> io::Result<Rendered> {
    send(&mut to, request)?;
    let mut from = BufReader::new(from.take(MAX_OUTPUT_BYTES));
    let mut line = String::new();
    loop {
        line.clear();
        // At end of file the line is empty, which fails to parse below.
        from.read_line(&mut line)?;
        let question = serde_json::from_str(&line).map_err(|_| match from.get_ref().limit() {
            0 => ErrorKind::QuotaExceeded,
            _ => ErrorKind::InvalidData,
        })?;
        match question {
            Question::Read { path, from } => {
                send(&mut to, &sources.read(&path, &from).map_err(|why| why.to_string()))?
            }
            Question::Cell => send(&mut to, &cell().map_err(|why| why.to_string()))?,
            Question::Print(text) => print(&text),
            Question::Done(rendered) => return Ok(rendered),
        }
    }
}

/// Returns the child's last position (file number and offset) and its stderr output.
fn read_crash_report(errors: &mut File) -> (usize, usize, String) {
    let mut position = [0; Position::BYTES];
    let mut text = String::new();
    // If this fails, the error message merely lacks an exact location.
    let _ = errors.rewind().and_then(|()| errors.read_exact(&mut position));
    // If this fails, the error message is based on the exit status alone.
    let _ = errors.seek(SeekFrom::Start(PAGE_BYTES)).and_then(|_| errors.read_to_string(&mut text));
    let (file, start) = Position::parse(position);
    (file, start, text)
}

/// Explains why the child exited.
fn cause(status: ExitStatus, text: &str) -> String {
    let says = |words: &[&str]| words.iter().any(|word| text.contains(word));
    // Constants are evaluated before their statement starts, so the next statement may be the culprit.
    if os::ran_out_of_cpu_time(status) {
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
