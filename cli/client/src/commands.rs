//! The verbs of the command line. Each has a file, or shares one with similar verbs.

pub mod access;
mod backups;
mod cell;
pub(crate) mod completion;
mod effect;
mod images;
pub(crate) mod jobs;
pub(crate) mod nodes;
pub(crate) mod observe;
mod operations;
mod several_cells;
pub(crate) mod signals;
mod sources;
pub(crate) mod stacks;
pub(crate) mod tasks;
mod volumes;
mod waiting;

use std::{env, path::PathBuf};

use api::{
    SOCKET,
    calls::{self, WorkerChange},
};
use ledger::UpdateVerb;
use serde_json::json;
use tokio::task::yield_now;

use self::{
    access::{context, quota, secrets, token},
    cell::{note_freeze, recover, shows_freeze, upgrades},
    jobs::{change, project, render, run, schema, set, settle, update},
    nodes::{drain, node, remote},
    observe::{advise, alerts, events, export, show, top, ui, whatif, why},
    tasks::{attach, logs},
};
use crate::{
    args::{
        self, Cli, Global, Verb,
        jobs::{env::Env, targets::Targets},
        nouns::{Cell, Job, Node, Report, Task, User},
        volumes::Volume,
    },
    context::{LOCAL, endpoint::Endpoint},
    failure::Failure,
    output::{self, Output},
    runtime::{self, Need},
    session::Session,
};

/// Runs the command.
pub(crate) fn run(cli: Cli, out: &Output) -> Result<(), Failure> {
    let Global { socket: given, node, context: contexts, .. } = cli.global;
    let node = node_to_ask(node, &cli.verb);
    let named = given.is_some();
    let socket = socket(given.clone());
    if contexts.len() > 1 {
        return match cli.verb {
            Verb::Up(args) if args.copying.is_set() => {
                Err(Failure::Arguments("--rehearse and --data-from work in one cell at a time".into()))
            }
            Verb::Up(args) if !named && node.is_none() && args.only.is_none() => {
                several_cells::run(project::into_run(*args)?, &contexts, out)
            }
            Verb::Run(args) if !named && node.is_none() => several_cells::run(*args, &contexts, out),
            _ => Err(Failure::Arguments(
                "only `covey run FILE` takes several contexts, without --node or --socket".into(),
            )),
        };
    }
    let chosen = contexts.first().map(String::as_str);
    match cli.verb {
        Verb::Node(Node::Agent(args)) => runtime::get(Need::Agent)?.agent(*args, socket),
        Verb::Join(args) if args.uses_ssh() => {
            let session = connect(given, node.as_deref(), chosen, out.is_json())?;
            block_on(remote::join(&args, &session))?
        }
        Verb::Init(_) | Verb::Join(_) if named || node.is_some() => {
            Err(Failure::Arguments("it sets up a machine: leave out --node and --socket".into()))
        }
        Verb::Init(args) => match args.destination.clone() {
            Some(to) => block_on(remote::init(&to, &args, chosen, out))?,
            None => runtime::get(Need::Setup)?.init(args, out),
        },
        Verb::Join(args) => runtime::get(Need::Setup)?.join(args, out),
        Verb::Version => {
            let version = env!("CARGO_PKG_VERSION");
            out.print_either(&json!({"version": version}), &format!("covey {version}"))
        }
        Verb::Completion { shell } => out.print_either(&json!({"script": shell.script()}), shell.script()),
        Verb::Dev => runtime::get(Need::Agent)?.dev(socket, out),
        Verb::Job(Job::Schema { markdown }) => schema::schema(markdown, out),
        Verb::Login(args) => block_on(context::login(
            args::cell::Login { context: chosen.map(String::from), ..args },
            node,
            out,
        ))?,
        Verb::Cell(Cell::Context { name: None, .. }) => context::list(out),
        Verb::Cell(Cell::Context { name: Some(name), owner }) => context::select(&name, owner, out),
        verb => {
            let session = connect(given, node.as_deref(), chosen, out.is_json())?;
            let before = session.endpoint.nodes();
            let shows_freeze = shows_freeze(&verb);
            let effect = effect::Effect::of(&verb);
            let command = Box::pin(request(verb, &session));
            let done = block_on(effect.wait_after(command, cli.waiting, &session))?;
            if !shows_freeze {
                note_freeze(&session);
            }
            if session.endpoint.nodes() != before && node.is_none() {
                // Make the next command start with a node that responded.
                context::save_node_order(&before, &session.endpoint);
            }
            match chosen {
                Some(name) => done.map_err(|why| why.in_context(name)),
                None => done,
            }
        }
    }
}

/// Creates the session for the options `--socket`, `--node`, `-c` and `--json`.
fn connect(
    given: Option<PathBuf>,
    node: Option<&str>,
    chosen: Option<&str>,
    json: bool,
) -> Result<Session, Failure> {
    let named = given.is_some();
    let socket = socket(given);
    let local = || Endpoint::Socket(socket.unwrap_or_else(|| PathBuf::from(SOCKET)));
    output::set_current_user(ledger::ROOT);
    crate::context::set_remembered_owner(None);
    // Options override the environment, which overrides the selected context.
    let endpoint = match chosen {
        Some(LOCAL) if node.is_some() => {
            return Err(Failure::Arguments("-c local cannot be combined with --node".into()));
        }
        Some(LOCAL) => local(),
        Some(_) if named => return Err(Failure::Arguments("-c cannot be combined with --socket".into())),
        Some(_) => context::endpoint(node, chosen, local)?,
        None if named && node.is_none() => local(),
        None => match context::server_from_env() {
            Some(server) => block_on(context::endpoint_with_token(node.unwrap_or(&server)))??,
            // A saved login or the socket may have more rights than the token, or belong to another cell.
            None if crate::context::token::from_env().is_some() => {
                return Err(context::token_without_server());
            }
            None => context::endpoint(node, None, local)?,
        },
    };
    if let (Some(_), Ok(owner)) = (endpoint.task_credential(), env::var("COVEY_OWNER")) {
        output::set_current_user(&owner);
    }
    Session::new(endpoint, json)
}

/// How many times to yield to other tasks before the program exits.
const CLOSE_YIELDS: u32 = 8;

/// Runs `work` on an event loop with one thread: starting more would take longer than most requests.
pub fn block_on<T>(work: impl Future<Output = T>) -> Result<T, Failure> {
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
        Verb::Report(Report::Events(args)) => args.node.as_slice(),
        _ => &[],
    };
    given.iter().chain(others).find(|node| node.contains(':')).cloned()
}

/// The socket that the command line or the environment gives, if any.
fn socket(given: Option<PathBuf>) -> Option<PathBuf> {
    given.or_else(|| env::var_os("COVEY_SOCKET").filter(|path| !path.is_empty()).map(PathBuf::from))
}

/// Returns the option that answers the cell's questions for a verb, and whether the user has given it.
fn confirmation(verb: &Verb) -> Option<(&'static str, bool)> {
    Some(match verb {
        Verb::Up(args) => ("--overwrite", args.overwrite),
        Verb::Run(args) => ("--overwrite", args.overwrite),
        Verb::Set(args) => ("--yes", args.yes),
        Verb::Rollback(args) => ("--yes", args.yes),
        Verb::Start(args) => ("--yes", args.yes),
        Verb::Volume(Volume::Restore(args)) => ("--yes", args.yes),
        Verb::Env(Env::Set { change, .. } | Env::Rm { change, .. }) => ("--yes", change.yes),
        _ => return None,
    })
}

async fn request(mut verb: Verb, session: &Session) -> Result<(), Failure> {
    project::name_jobs(&mut verb, session).await?;
    if let Some((option, is_given)) = confirmation(&verb) {
        session.confirms_with(option, is_given);
    }
    match verb {
        // `run` handles these: they need no session.
        Verb::Dev | Verb::Init(_) | Verb::Join(_) | Verb::Login(_) => Ok(()),
        Verb::Version | Verb::Completion { .. } => Ok(()),
        Verb::Up(args) => Box::pin(project::up(*args, session)).await,
        Verb::Run(args) => run::run(*args, session).await,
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
        Verb::Image(args) => images::image(args, session).await,
        Verb::Volume(args) => volumes::volume(args, session).await,
        Verb::Secret(args) => secrets::secret(args, session).await,
        Verb::Ui(args) if args.link => token::own_link(session).await,
        Verb::Ui(args) => ui::ui(args, session).await,
        Verb::Job(verb) => request_job(verb, session).await,
        Verb::Stack(verb) => stacks::request(verb, session).await,
        Verb::Env(verb) => sources::env(verb, session).await,
        Verb::Task(verb) => request_task(verb, session).await,
        Verb::Node(verb) => request_node(verb, session).await,
        Verb::Cell(verb) => request_cell(verb, session).await,
        Verb::User(verb) => request_user(verb, session).await,
        Verb::Report(verb) => request_report(verb, session).await,
    }
}

/// Describes the verb's action, to complete "cannot …" in error messages.
pub(crate) fn describe(verb: &Verb) -> String {
    match verb {
        Verb::Version => "print the version".into(),
        Verb::Completion { .. } => "print the completion script".into(),
        Verb::Init(args) if args.destination.is_some() => "set up the cell".into(),
        Verb::Join(args) if args.uses_ssh() => "add the machines".into(),
        Verb::Init(_) => "create a cell".into(),
        Verb::Join(_) => "join the cell".into(),
        Verb::Dev => "start a development cell".into(),
        Verb::Up(args) => args.action(),
        Verb::Run(args) => args.action(),
        Verb::Ps(_) => "list jobs".into(),
        Verb::Show(args) => format!("show {}", args.targets),
        Verb::Logs(args) => format!("show the logs of {}", args.targets),
        Verb::Exec(args) => args.action(),
        Verb::Why(args) if args.fit => "show what fits".into(),
        Verb::Why(args) if args.targets.is_empty() => "show the problems of the cell".into(),
        Verb::Why(args) => format!("show why {} does not run", args.targets),
        Verb::Diff(_) => "show what would change".into(),
        Verb::Set(args) => describe_change("change", args.split().ok()),
        Verb::Scale(args) => describe_change("scale", args.split().ok()),
        Verb::Restart(args) => format!("restart {}", args.targets),
        Verb::Rollback(args) => describe_change("roll back", args.split().ok()),
        Verb::Start(args) => format!("start {}", args.targets),
        Verb::Stop(args) => format!("stop {}", args.targets),
        Verb::Rm(args) => args.action(),
        Verb::Wait(args) => format!("wait for {}", args.targets),
        Verb::Ui(args) if args.domain.is_some() => "change the page's domain".into(),
        Verb::Ui(args) if args.end => "revoke the HTTP API keys".into(),
        Verb::Ui(args) if args.link => "create a sign-in link".into(),
        Verb::Ui(_) => "open the page and the HTTP API".into(),
        Verb::Login(_) => "log in".into(),
        Verb::Image(args) => images::describe(args),
        Verb::Secret(args) => secrets::describe(args),
        Verb::Volume(args) => volumes::describe(args),
        Verb::Job(verb) => describe_job(verb),
        Verb::Stack(verb) => stacks::describe(verb),
        Verb::Env(verb) => sources::describe(verb),
        Verb::Task(verb) => describe_task(verb),
        Verb::Node(verb) => describe_node(verb),
        Verb::Cell(verb) => describe_cell(verb),
        Verb::User(verb) => describe_user(verb),
        Verb::Report(verb) => describe_report(verb),
    }
}

/// Names the targets of a change, if its arguments could be split into targets and values.
fn describe_change<T>(verb: &str, split: Option<(Targets, T)>) -> String {
    match split {
        Some((targets, _)) if !targets.is_empty() => format!("{verb} {targets}"),
        _ => format!("{verb} jobs"),
    }
}

async fn request_job(verb: Job, session: &Session) -> Result<(), Failure> {
    match verb {
        // `run` handles this: it sends no request.
        Job::Schema { .. } => Ok(()),
        Job::Render(args) => render::render(*args, session).await,
        Job::Endpoints(args) => events::endpoints(args, session).await,
        Job::Trigger(args) => update::trigger(args, session).await,
        Job::Pause(args) => update::control(args.job, UpdateVerb::Pause, session).await,
        Job::Resume(args) => settle::proceed(args, UpdateVerb::Resume, session).await,
        Job::Promote(args) => settle::proceed(args, UpdateVerb::Promote, session).await,
        Job::Abort(args) => settle::proceed(args, UpdateVerb::Abort, session).await,
        Job::History(args) => update::history(args.job, session).await,
    }
}

fn describe_job(verb: &Job) -> String {
    match verb {
        Job::Render(args) => format!("render {}", args.files.join(", ")),
        Job::Schema { .. } => "print the schema of job files".into(),
        Job::Trigger(args) => format!("start a run of {}", args.job),
        Job::Pause(args) => format!("pause {}", args.job),
        Job::Resume(args) => format!("resume {}", args.job),
        Job::Promote(args) => format!("promote the update of {}", args.job),
        Job::Abort(args) => format!("abort the update of {}", args.job),
        Job::History(args) => format!("list the versions of {}", args.job),
        Job::Endpoints(_) => "list endpoints".into(),
    }
}

async fn request_task(verb: Task, session: &Session) -> Result<(), Failure> {
    match verb {
        Task::Metrics(args) => alerts::metrics(args, session).await,
        Task::Cp(args) => attach::cp(args, session).await,
        Task::PortForward(args) => attach::port_forward(args, session).await,
        Task::Ls(args) => show::tasks(args, session).await,
    }
}

fn describe_task(verb: &Task) -> String {
    match verb {
        Task::Ls(args::Tasks { job: Some(job), .. }) => format!("list the tasks of {job}"),
        Task::Ls(_) => "list tasks".into(),
        Task::Metrics(args) => format!("show the metrics of {}", args.task),
        Task::Cp(_) => "copy files".into(),
        Task::PortForward(args) => format!("forward ports to {}", args.target),
    }
}

async fn request_node(verb: Node, session: &Session) -> Result<(), Failure> {
    match verb {
        // `run` handles this: it sends no request.
        Node::Agent(_) => Ok(()),
        Node::Show { name } => node::show_node(&name, session).await,
        Node::Ls(wide) => show::nodes(wide.is_wide(), session).await,
        Node::Invite(args) => node::invite(args, session).await,
        Node::Reach(args) => node::reach(args, session).await,
        Node::Label(args) => node::label(args, session).await,
        Node::Drain(args) => drain::drain(args, session).await,
        Node::Undrain { name } => drain::undrain(name, session).await,
        Node::Leave(args) => node::leave(args, session).await,
        Node::Rm { name, force } => node::remove(name, force, session).await,
        Node::Promote { name } => node::role(name, WorkerChange::Promote, session).await,
        Node::Demote { name } => node::role(name, WorkerChange::Demote, session).await,
        Node::Capacity { name, capacity } => {
            node::role(name, WorkerChange::Capacity(capacity.0), session).await
        }
        Node::Prune { name } => node::prune(name, session).await,
        Node::LogLevel { name, level } => node::set_log_level(name, level, session).await,
        Node::Shutdown => node::shut_down(session).await,
    }
}

fn describe_node(verb: &Node) -> String {
    match verb {
        Node::Show { name } => format!("show node {name}"),
        Node::Agent(_) => "run the agent".into(),
        Node::Ls(_) => "list nodes".into(),
        Node::Invite(args) => format!("invite {}", args.address),
        Node::Reach(_) => "reach the nodes".into(),
        Node::Label(args) => format!("label node {}", args.name),
        Node::Drain(args) => format!("drain node {}", args.name),
        Node::Undrain { name } => format!("undrain node {name}"),
        Node::Leave(_) => "leave the cell".into(),
        Node::Rm { name, .. } => format!("remove node {name}"),
        Node::Promote { name } => format!("promote {name}"),
        Node::Demote { name } => format!("demote {name}"),
        Node::Capacity { name, .. } => format!("set the capacity of {name}"),
        Node::Shutdown => "prepare the shutdown of this node".into(),
        Node::LogLevel { name, .. } => format!("set the log level of {name}"),
        Node::Prune { .. } => "stop orphaned containers".into(),
    }
}

async fn request_cell(verb: Cell, session: &Session) -> Result<(), Failure> {
    match verb {
        // `run` handles this: it sends no request.
        Cell::Context { .. } => Ok(()),
        Cell::Show => session.out.print(&session.ask(calls::ShowCell {}).await?, output::cell),
        Cell::Alert(args) => alerts::alert(args, session).await,
        Cell::Snapshot(args) => backups::snapshot(args, session).await,
        Cell::Recover(args) => recover(args, session).await,
        Cell::Upgrade(args) => upgrades::upgrade(args, session).await,
        Cell::Ca => cell::site_authority(session).await,
        Cell::Doctor => show::doctor(session).await,
        Cell::Set { settings } => cell::set(settings, session).await,
        Cell::Rotate(args) => cell::rotate(args, session).await,
        Cell::Freeze(args) => {
            let call = calls::Freeze { for_ms: args.length.map(|it| it.millis()) };
            session.show(call, output::freeze_changed).await
        }
        Cell::Thaw => session.show(calls::Thaw {}, output::freeze_changed).await,
        Cell::Token(args::cell::Token { verb: Some(verb), .. }) => token(verb, session).await,
        Cell::Token(args) => token::token(args, session).await,
    }
}

fn describe_cell(verb: &Cell) -> String {
    match verb {
        Cell::Show => "show the cell".into(),
        Cell::Alert(args) => alerts::describe(args),
        Cell::Snapshot(args) => backups::describe(args).into(),
        Cell::Recover(args) => args.action().into(),
        Cell::Upgrade(args) => args.action().into(),
        Cell::Set { .. } => "change the cell's settings".into(),
        Cell::Rotate(_) => "rotate the cell's authority".into(),
        Cell::Freeze(_) => "freeze the cell".into(),
        Cell::Thaw => "end the freeze".into(),
        Cell::Ca => "print the root certificate".into(),
        Cell::Doctor => "check the cell".into(),
        Cell::Token(args) => token::describe(args).into(),
        Cell::Context { name: None, .. } => "list contexts".into(),
        Cell::Context { name: Some(name), .. } => format!("select context {name}"),
    }
}

async fn request_user(verb: User, session: &Session) -> Result<(), Failure> {
    match verb {
        User::Grant(args) => access::grant(args, session).await,
        User::Add { name, admin, read_only } => token::add_user(name, admin, read_only, session).await,
        User::Ls => session.show(calls::ListUsers {}, output::users).await,
        User::Rm { name, login } => access::remove_user(name, login, session).await,
        User::Quota(verb) => quota::quota(verb, session).await,
    }
}

fn describe_user(verb: &User) -> String {
    match verb {
        User::Grant(args) => format!("change the rights of {}", args.user),
        User::Add { name, .. } => format!("add the user {name}"),
        User::Ls => "list users".into(),
        User::Rm { name, .. } => format!("remove the user {name}"),
        User::Quota(verb) => quota::describe(verb),
    }
}

async fn request_report(verb: Report, session: &Session) -> Result<(), Failure> {
    match verb {
        Report::Events(args) => events::events(args, session).await,
        Report::Sql(args) => show::sql(args, session).await,
        Report::Export(args) => export::export(args, session).await,
        Report::Whatif(args) => whatif::whatif(args, session).await,
        Report::Usage(args) => show::usage(&args, session).await,
        Report::Advise(args) => advise::advise(args, session).await,
        Report::Top(args) => top::top(&args, session).await,
        Report::Audit(args) => events::audit(args, session).await,
    }
}

fn describe_report(verb: &Report) -> String {
    match verb {
        Report::Whatif(_) => "show what would happen".into(),
        Report::Events(_) => "list events".into(),
        Report::Sql(_) => "run the statement".into(),
        Report::Export(_) => "export the history".into(),
        Report::Advise(args) => advise::describe(args),
        Report::Top(_) => "show live usage".into(),
        Report::Usage(args) => format!("show usage by {}", args.by),
        Report::Audit(_) => "show the audit log".into(),
    }
}
