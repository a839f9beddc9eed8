//! The verbs of the command line. Each has a file, or shares one with similar verbs.

mod access;
mod backups;
mod cell;
mod images;
pub(crate) mod jobs;
pub(crate) mod nodes;
pub(crate) mod observe;
pub(crate) mod simulate;
pub(crate) mod tasks;
mod volumes;

use std::{env, path::PathBuf};

use agent_member::settings::SOCKET;
use api::calls;
use ledger::UpdateVerb;
use tokio::task::yield_now;

use self::{
    access::{context, secrets, token},
    cell::{freeze, recovery, upgrades},
    jobs::{change, render, run, schema, set, settle, stack, trigger, update},
    nodes::{agent, dev, drain, install, node},
    observe::{advise, alerts, events, export, show, top, ui, whatif, why},
    tasks::{attach, logs},
};
use crate::{
    args::{self, Cli, Global, Verb},
    endpoint::Endpoint,
    failure::Failure,
    output::{self, Output},
    session::Session,
};

/// Runs the command.
pub(crate) fn run(cli: Cli, out: &Output) -> Result<(), Failure> {
    let Global { socket: given, node, .. } = cli.global;
    let node = node_to_ask(node, &cli.verb);
    let named = given.is_some();
    let socket = socket(given);
    match cli.verb {
        Verb::Agent(args) => agent::agent(args, socket),
        Verb::Init(_) | Verb::Join(_) if named || node.is_some() => {
            Err(Failure::Arguments("it sets up this machine: leave out --node and --socket".into()))
        }
        Verb::Init(args) => block_on(install::init(args, out))?,
        Verb::Join(args) => block_on(install::join(args, out))?,
        Verb::Dev => dev::dev(socket, out),
        Verb::Schema { markdown } => schema::schema(markdown, out),
        Verb::Login(args) => block_on(context::login(args, node, out))?,
        Verb::Simulate(args::simulate::Simulate::Overcommit(args)) => simulate::overcommit(&args, out),
        Verb::Simulate(args::simulate::Simulate::Placement(args)) => simulate::placement(&args, out),
        Verb::Context(args::cell::Context::Ls) => context::list(out),
        Verb::Context(args::cell::Context::Use { name }) => context::select(&name, out),
        verb => {
            let local = || Endpoint::Socket(socket.unwrap_or_else(|| PathBuf::from(SOCKET)));
            // A socket that was given explicitly overrides the selected context.
            let endpoint =
                if named && node.is_none() { local() } else { context::endpoint(node.as_deref(), local)? };
            if let (Some(_), Ok(owner)) = (endpoint.task_credential(), env::var("COVEY_OWNER")) {
                output::set_current_user(&owner);
            }
            let session = Session::new(endpoint, out.is_json())?;
            let before = session.endpoint.nodes();
            let shows_freeze = freeze::is_shown_by(&verb);
            let done = block_on(request(verb, &session))?;
            if !shows_freeze {
                freeze::note(&session);
            }
            if session.endpoint.nodes() != before && node.is_none() {
                // Make the next command start with a node that responded.
                context::save_node_order(&before, &session.endpoint.nodes());
            }
            done
        }
    }
}

/// How many times to yield to other tasks before the program exits.
const CLOSE_YIELDS: u32 = 8;

/// Runs `work` on an event loop with one thread: starting more would take longer than most requests.
fn block_on<T>(work: impl Future<Output = T>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(Failure::system("start the event loop"))?;
    Ok(runtime.block_on(async {
        let done = work.await;
        // Let the QUIC background tasks send their close messages. Otherwise the node would count each
        // connection against the user's limit for another half minute.
        for _ in 0..CLOSE_YIELDS {
            yield_now().await;
        }
        done
    }))
}

/// The node that `--node HOST:PORT` sends the request to. `events` has its own `--node`, which also accepts plain names.
fn node_to_ask(given: Option<String>, verb: &Verb) -> Option<String> {
    let others = match verb {
        Verb::Events(args) => args.node.as_slice(),
        _ => &[],
    };
    given.iter().chain(others).find(|node| node.contains(':')).cloned()
}

/// The socket that the command line or the environment gives, if any.
fn socket(given: Option<PathBuf>) -> Option<PathBuf> {
    given.or_else(|| env::var_os("COVEY_SOCKET").filter(|path| !path.is_empty()).map(PathBuf::from))
}

async fn request(verb: Verb, session: &Session) -> Result<(), Failure> {
    match verb {
        // `run` handles these: they send no requests.
        Verb::Agent(_) | Verb::Dev | Verb::Login(_) | Verb::Context(_) | Verb::Simulate(_) => Ok(()),
        Verb::Schema { .. } | Verb::Init(_) | Verb::Join(_) => Ok(()),
        Verb::Run(args) => run::run(args, session).await,
        Verb::Ps(args) => show::ps(args, session).await,
        Verb::Show(args) => show::show(args, session).await,
        Verb::Logs(args) => logs::logs(args, session).await,
        Verb::Exec(args) => attach::exec(args, session).await,
        Verb::Why(args) => why::why(args, session).await,
        Verb::Diff(args) => update::diff(args, session).await,
        Verb::Set(args) => set::set(args, session).await,
        Verb::Scale(args) => change::scale(args, session).await,
        Verb::Restart(args) => change::restart(args, session).await,
        Verb::Rollback(args) => update::rollback(args, session).await,
        Verb::Start(args) => change::start(args, session).await,
        Verb::Stop(args) => change::stop(args, session).await,
        Verb::Rm(args) => change::remove(args, session).await,
        Verb::Wait(args) => settle::wait(args, session).await,
        Verb::Render(args) => render::render(args, session).await,
        Verb::Compose(args) => stack::convert(args, session).await,
        Verb::Stack(args) => stack::stack(args, session).await,
        Verb::Metrics(args) => alerts::metrics(args, session).await,
        Verb::Alert(args) => alerts::alert(args, session).await,
        Verb::Cp(args) => attach::cp(args, session).await,
        Verb::PortForward(args) => attach::port_forward(args, session).await,
        Verb::Events(args) => events::events(args, session).await,
        Verb::Sql(args) => show::sql(args, session).await,
        Verb::Export(args) => export::export(args, session).await,
        Verb::Endpoints(args) => events::endpoints(args, session).await,
        Verb::Image(args) => images::image(args, session).await,
        Verb::Volume(args) => volumes::volume(args, session).await,
        Verb::Secret(args) => secrets::secret(args, session).await,
        Verb::Job { job, show_env } => show::job(job, show_env, session).await,
        Verb::Tasks(args) => show::tasks(args, session).await,
        Verb::Task { task } => show::task(task, session).await,
        Verb::Nodes(wide) => show::nodes(wide.is_wide(), session).await,
        Verb::Whatif { snapshot, change } => whatif::whatif(change, snapshot, session).await,
        Verb::Snapshot(args) => backups::snapshot(args, session).await,
        Verb::Trigger(args) => trigger::trigger(args, session).await,
        Verb::Pause(args) => update::control(args.job, UpdateVerb::Pause, session).await,
        Verb::Resume(args) => update::control(args.job, UpdateVerb::Resume, session).await,
        Verb::Promote(args) => update::control(args.job, UpdateVerb::Promote, session).await,
        Verb::Abort(args) => update::control(args.job, UpdateVerb::Abort, session).await,
        Verb::History(args) => update::history(args.job, session).await,
        Verb::Label(args) => node::label(args, session).await,
        Verb::Drain(args) => drain::drain(args, session).await,
        Verb::Undrain { name } => drain::undrain(name, session).await,
        Verb::Recover(args) => recovery::recover(args, session).await,
        Verb::Upgrade(args) => upgrades::upgrade(args, session).await,
        Verb::Leave(args) => node::leave(args, session).await,
        Verb::Node(verb) => node::node(verb, session).await,
        Verb::Ui(args) => ui::ui(args, session).await,
        Verb::Doctor => show::doctor(session).await,
        Verb::Usage(args) => show::usage(&args, session).await,
        Verb::Advise(args) => advise::advise(args, session).await,
        Verb::Top(args) => top::top(&args, session).await,
        Verb::Cell(args) => cell::cell(args.verb, session).await,
        Verb::Freeze(args) => {
            let call = calls::Freeze { for_ms: args.length.map(|it| it.millis()) };
            session.show(call, output::freeze_changed).await
        }
        Verb::Thaw => session.show(calls::Thaw {}, output::freeze_changed).await,
        Verb::Grant(args) => access::grant(args, session).await,
        Verb::Audit(args) => events::audit(args, session).await,
        Verb::User(verb) => access::user(verb, session).await,
        Verb::Quota(verb) => access::quota(verb, session).await,
        Verb::Token(args::cell::Token { verb: Some(verb), .. }) => token(verb, session).await,
        Verb::Token(args) => token::token(args, session).await,
    }
}

/// Describes the verb's action, to complete "cannot …" in error messages.
pub(crate) fn describe(verb: &Verb) -> String {
    match verb {
        Verb::Agent(_) => "run the agent".into(),
        Verb::Init(_) => "create a cell".into(),
        Verb::Join(_) => "join the cell".into(),
        Verb::Dev => "start a development cell".into(),
        Verb::Run(args) => args.action(),
        Verb::Ps(args) => args.action(),
        Verb::Show(args) => args.action(),
        Verb::Logs(args) => args.action(),
        Verb::Exec(args) => args.action(),
        Verb::Why(args) => args.action(),
        Verb::Diff(args) => args.action(),
        Verb::Set(args) => args.action(),
        Verb::Scale(args) => args.action(),
        Verb::Restart(args) => args.action(),
        Verb::Rollback(args) => args.action(),
        Verb::Start(args) => args.action(),
        Verb::Stop(args) => args.action(),
        Verb::Rm(args) => args.action(),
        Verb::Wait(args) => args.action(),
        Verb::Render(args) => format!("render {}", args.file),
        Verb::Compose(args::jobs::stack::Compose::Convert { files, .. }) => {
            format!("convert {}", files.join(", "))
        }
        Verb::Stack(args) => stack::describe(args),
        Verb::Schema { .. } => "print the schema of job files".into(),
        Verb::Job { job, .. } => format!("show job {job}"),
        Verb::Tasks(args::Tasks { job: Some(job), .. }) => format!("list the tasks of {job}"),
        Verb::Tasks(_) => "list tasks".into(),
        Verb::Task { task } => format!("show task {task}"),
        Verb::Trigger(args) => format!("start a run of {}", args.job),
        Verb::Pause(args) => format!("pause {}", args.job),
        Verb::Resume(args) => format!("resume {}", args.job),
        Verb::Promote(args) => format!("promote the update of {}", args.job),
        Verb::Abort(args) => format!("abort the update of {}", args.job),
        Verb::History(args) => format!("list the versions of {}", args.job),
        Verb::Metrics(args) => format!("show the metrics of {}", args.task),
        Verb::Alert(args) => alerts::describe(args),
        Verb::Cp(_) => "copy files".into(),
        Verb::PortForward(args) => format!("forward ports to {}", args.target),
        Verb::Snapshot(args) => backups::describe(args).into(),
        Verb::Whatif { .. } => "show what would happen".into(),
        Verb::Events(_) => "list events".into(),
        Verb::Sql(_) => "run the statement".into(),
        Verb::Export(_) => "export the history".into(),
        Verb::Endpoints(_) => "list endpoints".into(),
        Verb::Nodes(_) => "list nodes".into(),
        Verb::Label(args) => format!("label node {}", args.name),
        Verb::Drain(args) => format!("drain node {}", args.name),
        Verb::Undrain { name } => format!("undrain node {name}"),
        Verb::Recover(args) => args.action().into(),
        Verb::Upgrade(args) => args.action().into(),
        Verb::Leave(_) => "leave the cell".into(),
        Verb::Node(verb) => node::describe(verb),
        Verb::Cell(args) => cell::describe(args).into(),
        Verb::Freeze(_) => "freeze the cell".into(),
        Verb::Thaw => "end the freeze".into(),
        Verb::Ui(args) if args.end => "revoke the HTTP API keys".into(),
        Verb::Ui(_) => "open the page and the HTTP API".into(),
        Verb::Doctor => "check the cell".into(),
        Verb::Advise(args) => advise::describe(args),
        Verb::Top(_) => "show live usage".into(),
        Verb::Usage(args) => format!("show usage by {}", args.by),
        Verb::Grant(args::cell::Grant { user: Some(user), .. }) => format!("change the rights of {user}"),
        Verb::Grant(_) => "list users and their rights".into(),
        Verb::User(verb) => access::describe_user(verb),
        Verb::Quota(verb) => access::describe_quota(verb),
        Verb::Audit(_) => "show the audit log".into(),
        Verb::Token(args) => token::describe(args).into(),
        Verb::Login(_) => "log in".into(),
        Verb::Context(verb) => context::describe(verb),
        Verb::Simulate(args::simulate::Simulate::Overcommit(_)) => "simulate overcommit".into(),
        Verb::Simulate(args::simulate::Simulate::Placement(_)) => "simulate placement".into(),
        Verb::Image(args) => images::describe(args),
        Verb::Secret(args) => secrets::describe(args),
        Verb::Volume(args) => volumes::describe(args),
    }
}
