//! Sends requests to an agent, retrying them across agent restarts and node failures.

pub(crate) mod push;
pub(crate) mod stream;

use std::{
    cell::{Cell, RefCell},
    io::{self, ErrorKind, IsTerminal, stdin},
    ops::ControlFlow,
    sync::Arc,
    time::Duration,
};

use api::{Call, Reply, Request, calls::Declaration, documents::cell::freeze::Frozen};
use gossip::{
    client::{ClientError, ReplyStream, StreamHalves},
    frame::FrameError,
};
use model::{
    error::{ErrorCode, Refusal},
    ids::RequestId,
};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    context::endpoint::{Endpoint, SendError},
    document,
    failure::Failure,
    output::{self, Output, printable},
    question::confirm,
};

/// How long to reconnect after a broken connection. A restart of the agent takes a second or two.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(50);
/// A node that is silent for this long has failed. A working node would at least have reported that no placer
/// responds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// A command's endpoint for requests, together with the output for its responses.
pub struct Session {
    pub(crate) out: Output,
    /// The endpoint. Requests that are sent to it directly are not retried.
    pub(crate) endpoint: Arc<Endpoint>,
    /// The next request id. It starts at a random 128-bit value, so that no two requests share an id.
    next_id: Cell<u128>,
    /// The `frozen` field of the last response that had one.
    frozen: RefCell<Option<Frozen>>,
    /// The command's option that answers the cell's questions, and whether the user has given it.
    confirmation: Cell<Option<(&'static str, bool)>>,
}

impl Session {
    /// Creates a session. `json` says whether `--json` was given.
    pub(crate) fn new(endpoint: Endpoint, json: bool) -> Result<Self, Failure> {
        let next_id = Cell::new(u128::from_be_bytes(random_bits()?));
        let out = Output::new(json);
        let endpoint = Arc::new(endpoint);
        Ok(Session { out, endpoint, next_id, frozen: RefCell::default(), confirmation: Cell::default() })
    }

    /// Creates a session with the agent on this machine's default socket.
    pub fn local() -> Result<Self, Failure> {
        Session::new(Endpoint::Socket(api::SOCKET.into()), false)
    }

    /// Returns the cell's freeze, if a response has reported one.
    pub(crate) fn frozen(&self) -> Option<Frozen> {
        self.frozen.borrow().clone()
    }

    /// Names the option that answers the cell's questions for this command.
    pub(crate) fn confirms_with(&self, option: &'static str, is_given: bool) {
        self.confirmation.set(Some((option, is_given)));
    }

    /// Asks the user the cell's question. Fails unless they agree.
    fn confirm(&self, question: Refusal) -> Result<(), Failure> {
        let advice = question.hint.clone().unwrap_or_default();
        if stdin().is_terminal() {
            say!("warning: {}\n  hint: {}", printable(&question.message), printable(&advice));
            return confirm("Go on anyway?");
        }
        let way = self
            .confirmation
            .get()
            .map_or("on a terminal".to_owned(), |(option, _)| format!("with {option}"));
        Err(question.with_hint(&format!("{advice}. To go on anyway, repeat the command {way}")).into())
    }

    /// Whether the agent runs on this machine, and so can read its files.
    pub(crate) fn is_local(&self) -> bool {
        matches!(*self.endpoint, Endpoint::Socket(_))
    }

    /// Sends a request whose response is a single document.
    pub async fn ask(&self, call: impl Into<Call>) -> Result<Value, Failure> {
        self.ask_with_progress(call, |_, _, _| ()).await
    }

    /// Sends a request and parses the response as a `T`.
    pub async fn read<C: Declaration<Response: DeserializeOwned + Default>>(
        &self,
        call: C,
    ) -> Result<C::Response, Failure> {
        document::read(&self.ask(call).await?)
    }

    /// Like `read`, but makes only one attempt and prints nothing.
    pub(crate) async fn try_read<C: Declaration<Response: DeserializeOwned + Default>>(
        &self,
        call: C,
    ) -> Option<C::Response> {
        let request = self.request(call);
        let mut ignore_progress = |_: &str, _: u64, _: u64| ();
        let response = self.attempt(&request, &mut Outage::default(), &mut ignore_progress).await.ok()?;
        document::read(&response).ok()
    }

    /// Sends a request and prints the response with [`Output::print`].
    pub(crate) async fn show<C: Declaration<Response: DeserializeOwned + Default>>(
        &self,
        call: C,
        text: impl FnOnce(&C::Response) -> String,
    ) -> Result<(), Failure> {
        self.out.print(&self.ask(call).await?, text)
    }

    /// Sends a request whose response is a single document, preceded by progress reports. If the connection
    /// breaks, the request is retried with the same id, so that it takes effect only once.
    pub(crate) async fn ask_with_progress(
        &self,
        call: impl Into<Call>,
        mut progress: impl FnMut(&str, u64, u64),
    ) -> Result<Value, Failure> {
        let mut request = self.request(call);
        let mut outage = Outage::default();
        loop {
            match self.attempt(&request, &mut outage, &mut progress).await {
                Ok(document) => {
                    if let Some(frozen) = document.get("frozen") {
                        self.frozen.replace(serde_json::from_value(frozen.clone()).ok());
                    }
                    return Ok(document);
                }
                Err(why) => match outage.wait_to_retry(&self.endpoint, why).await {
                    Err(Failure::Refused(question))
                        if question.code == ErrorCode::Unconfirmed && !request.confirmed =>
                    {
                        self.confirm(question)?;
                        request = Request { confirmed: true, ..self.request(request.call) };
                    }
                    retry => retry?,
                },
            }
        }
    }

    /// Like `ask_with_progress`, but shows the progress as a bar of transferred bytes.
    pub(crate) async fn ask_with_bar(&self, call: impl Into<Call>) -> Result<Value, Failure> {
        let bar = output::bar("{bar:30} {bytes}/{total_bytes} {msg}");
        let show = |what: &str, done, total| {
            bar.set_length(total);
            bar.set_position(done);
            bar.set_message(printable(what).into_owned());
        };
        let answer = self.ask_with_progress(call, show).await;
        bar.finish_and_clear();
        answer
    }

    async fn attempt(
        &self,
        request: &Request,
        outage: &mut Outage,
        progress: &mut impl FnMut(&str, u64, u64),
    ) -> Result<Value, SendError> {
        let mut answer = self.endpoint.send(request).await?;
        outage.reached = true;
        let mut document = Value::Null;
        loop {
            match self.next_reply(&mut answer).await? {
                Some(Reply::Item(value)) => document = value,
                Some(Reply::Progress { what, done, total }) => progress(&what, done, total),
                Some(_) => {}
                None => return Ok(document),
            }
        }
    }

    /// Reads the next reply of a response that should have no long pauses. A remote node times out after
    /// `ANSWER_TIMEOUT`.
    async fn next_reply(&self, answer: &mut ReplyStream) -> Result<Option<Reply>, SendError> {
        if self.is_local() {
            return Ok(answer.next().await?);
        }
        let silent = || FrameError::Broken(io::Error::from(ErrorKind::TimedOut));
        Ok(timeout(ANSWER_TIMEOUT, answer.next()).await.map_err(|_| ClientError::from(silent()))??)
    }

    /// Opens a stream to a task (exec, cp, port-forward). Returns the node's first document and the two
    /// halves of the stream.
    ///
    /// The request is never retried, because it is unknown what a command did before the connection broke.
    pub(crate) async fn open_stream(&self, call: impl Into<Call>) -> Result<(Value, StreamHalves), Failure> {
        let failed = |why: SendError| Failure::from_send_error(&self.endpoint, why);
        let mut answer = self.endpoint.send(&self.request(call)).await.map_err(failed)?;
        loop {
            match self.next_reply(&mut answer).await.map_err(failed)? {
                Some(Reply::Progress { .. }) => {}
                Some(Reply::Item(document)) => return Ok((document, answer.into_halves())),
                _ => return Err(failed(ClientError::Closed.into())),
            }
        }
    }

    /// Passes each reply of a streamed response to `read`, until the response ends or `read` breaks. If the
    /// connection is lost, `call` is sent again. `read` can update the call so that it resumes where the
    /// response stopped.
    pub(crate) async fn follow(
        &self,
        call: impl Into<Call>,
        mut read: impl FnMut(Reply, &mut Call) -> Result<ControlFlow<()>, Failure>,
    ) -> Result<(), Failure> {
        let mut call = call.into();
        let mut outage = Outage::default();
        loop {
            let why = match self.endpoint.send(&self.request(call.clone())).await {
                Err(why) => why,
                Ok(mut answer) => loop {
                    outage.reached = true;
                    match answer.next().await {
                        Err(why) => break why.into(),
                        Ok(None) => return Ok(()),
                        Ok(Some(part)) => {
                            outage.since = None;
                            if read(part, &mut call)?.is_break() {
                                return Ok(());
                            }
                        }
                    }
                },
            };
            outage.wait_to_retry(&self.endpoint, why).await?;
        }
    }

    /// Calls `take` with each document of a response, until `take` breaks. After a reconnect, the response
    /// starts over.
    pub(crate) async fn each_item(
        &self,
        call: impl Into<Call>,
        mut take: impl FnMut(Value) -> Result<ControlFlow<()>, Failure>,
    ) -> Result<(), Failure> {
        let read = |part, _: &mut Call| match part {
            Reply::Item(document) => take(document),
            _ => Ok(ControlFlow::Continue(())),
        };
        self.follow(call, read).await
    }

    fn request(&self, call: impl Into<Call>) -> Request {
        let id = self.next_id.get();
        self.next_id.set(id.wrapping_add(1));
        let confirmed = self.confirmation.get().is_some_and(|(_, is_given)| is_given);
        Request { confirmed, ..Request::new(None, RequestId(format!("{id:032x}")), call.into()) }
    }
}

/// 128 unpredictable bits.
pub(crate) fn random_bits() -> Result<[u8; 16], Failure> {
    let mut bits = [0; 16];
    getrandom::fill(&mut bits)
        .map_err(|why| io::Error::other(why.to_string()))
        .map_err(Failure::system("get random numbers"))?;
    Ok(bits)
}

/// Tracks how long the agent has not been reachable.
#[derive(Default)]
struct Outage {
    /// Whether this request has reached an agent before.
    reached: bool,
    since: Option<Instant>,
}

impl Outage {
    /// Waits until the next attempt. Fails if another attempt cannot help, or after `RECONNECT_TIMEOUT`.
    async fn wait_to_retry(&mut self, endpoint: &Endpoint, why: SendError) -> Result<(), Failure> {
        // Inside a task, an agent is known to exist, so a failed first connection may just mean that it is
        // restarting.
        if !why.is_temporary(self.reached || endpoint.task_credential().is_some()) {
            return Err(Failure::from_send_error(endpoint, why));
        }
        let first = self.since.is_none();
        let since = *self.since.get_or_insert_with(Instant::now);
        if since.elapsed() >= RECONNECT_TIMEOUT {
            let place = endpoint.to_string();
            let waited_s = RECONNECT_TIMEOUT.as_secs();
            return Err(Failure::ConnectionLost { place, why: why.to_string(), waited_s });
        }
        if first {
            match endpoint {
                Endpoint::Socket(_) => say!("covey: lost the connection to the agent; reconnecting"),
                Endpoint::Remote(_) => say!("covey: lost the connection to {endpoint}; trying another node"),
            }
        }
        self.reached = true;
        // The next attempt goes to another node.
        endpoint.try_next_first();
        sleep(RECONNECT_INTERVAL).await;
        Ok(())
    }
}
