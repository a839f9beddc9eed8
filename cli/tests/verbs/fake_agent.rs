//! A scripted agent, which records the requests that it gets.

use std::{
    io::{Read, Write},
    os::unix::net::{UnixListener, UnixStream},
    path::PathBuf,
    process::{Child, Command, Output, Stdio},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use api::{Call, Reply, Request};
use gossip::frame;
use model::error::{ErrorCode, Refusal};
use serde_json::Value;
use tempfile::TempDir;

/// A step of the script for a connection. After the last one the agent closes the connection.
pub(crate) enum Step {
    Say(Reply),
    /// Waits until the client disconnects.
    Wait,
    /// Leaves the connection open, and goes on to the next request.
    KeepOpen,
    /// The state that was sent lasts longer than a second, so that `run --wait` prints it.
    Lasts,
    /// Removes the socket and creates it again, as a restarted agent does.
    Restart,
}

pub(crate) fn item(document: Value) -> Step {
    Step::Say(Reply::Item(document))
}

pub(crate) fn end() -> Step {
    Step::Say(Reply::End)
}

pub(crate) fn refuse(code: ErrorCode, message: &str, hint: Option<&str>) -> Step {
    let hint = hint.map(str::to_owned);
    Step::Say(Reply::Error(Refusal { code, message: message.to_owned(), hint, cause: None }))
}

pub(crate) struct FakeAgent {
    dir: TempDir,
    seen: Arc<Mutex<Vec<Request>>>,
    hides_job_lists: bool,
}

fn is_job_list(call: &Call) -> bool {
    *call == Call::from(api::calls::ListJobs {})
}

impl FakeAgent {
    /// Answers the n-th request (from 0) with the steps of `script(n, call)`.
    pub(crate) fn new(script: impl FnMut(usize, &Call) -> Vec<Step> + Send + 'static) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("agent.sock");
        let seen = Arc::new(Mutex::new(Vec::new()));
        let listener = UnixListener::bind(&socket).unwrap();
        thread::spawn({
            let seen = seen.clone();
            move || serve(listener, socket, &seen, script)
        });
        FakeAgent { dir, seen, hides_job_lists: false }
    }

    /// Like `new`, for verbs that first list the jobs to resolve a name. That request gets an empty list, and is
    /// neither counted nor recorded.
    pub(crate) fn without_stacks(mut script: impl FnMut(usize, &Call) -> Vec<Step> + Send + 'static) -> Self {
        let mut lists = 0;
        let mut agent = Self::new(move |number, call| {
            if !is_job_list(call) {
                return script(number - lists, call);
            }
            lists += 1;
            vec![item(serde_json::json!({"items": []})), end()]
        });
        agent.hides_job_lists = true;
        agent
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.dir.path().join("agent.sock")
    }

    /// The directory of the client's contexts.
    pub(crate) fn config(&self) -> PathBuf {
        self.dir.path().join("config")
    }

    /// Writes a file beside the socket.
    pub(crate) fn file(&self, name: &str, text: &str) -> String {
        let path = self.dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    }

    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(crate::support::binary());
        command.args(args).env("COVEY_SOCKET", self.socket()).stdin(Stdio::null());
        // Ignores the contexts of the user who runs the test.
        command.env("XDG_CONFIG_HOME", self.config());
        command
    }

    /// Runs covey until it exits.
    pub(crate) fn covey(&self, args: &[&str]) -> Finished {
        Finished::of(self.command(args).output().unwrap())
    }

    pub(crate) fn spawn(&self, args: &[&str]) -> Child {
        self.command(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    pub(crate) fn requests(&self) -> Vec<Request> {
        let mut requests = self.seen.lock().unwrap().clone();
        requests.retain(|request| !(self.hides_job_lists && is_job_list(&request.call)));
        requests
    }

    pub(crate) fn calls(&self) -> Vec<Call> {
        self.requests().into_iter().map(|request| request.call).collect()
    }
}

fn serve(
    mut listener: UnixListener,
    socket: PathBuf,
    seen: &Mutex<Vec<Request>>,
    mut script: impl FnMut(usize, &Call) -> Vec<Step>,
) {
    let mut kept_open = Vec::new();
    // Ends when the test's directory is deleted.
    while let Ok((mut stream, _)) = listener.accept() {
        let Some(request) = read(&mut stream) else { continue };
        let steps = {
            let mut seen = seen.lock().unwrap();
            seen.push(request.clone());
            script(seen.len() - 1, &request.call)
        };
        let mut restart = false;
        for step in steps {
            match step {
                // The client may have disconnected.
                Step::Say(reply) => drop(stream.write_all(&frame::encode(&reply).unwrap())),
                Step::Lasts => thread::sleep(Duration::from_millis(1200)),
                Step::Wait => drop(stream.read(&mut [0])),
                Step::KeepOpen => kept_open.push(stream.try_clone().unwrap()),
                Step::Restart => restart = true,
            }
        }
        if restart {
            std::fs::remove_file(&socket).unwrap();
            drop(stream);
            drop(listener);
            listener = UnixListener::bind(&socket).unwrap();
        }
    }
}

fn read(stream: &mut UnixStream) -> Option<Request> {
    let mut len = [0; 4];
    stream.read_exact(&mut len).ok()?;
    let mut bytes = vec![0; u32::from_be_bytes(len) as usize];
    stream.read_exact(&mut bytes).ok()?;
    Some(serde_json::from_slice(&bytes).unwrap())
}

/// The exit code and the output of a command.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Finished {
    pub(crate) fn of(output: Output) -> Self {
        Finished {
            code: output.status.code(),
            out: String::from_utf8(output.stdout).unwrap(),
            err: String::from_utf8(output.stderr).unwrap(),
        }
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|why| panic!("{why}: {self:?}"))
    }
}
