//! `covey cell upgrade`.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{ErrorKind, Read as _},
    path::{Path, PathBuf},
    time::Duration,
};

use api::{
    calls,
    documents::cell::upgrades::{Upgrade, UpgradeState, UpgradedNodeState, Uploaded},
    upgrades::{MAX_SIGNATURE_BYTES, UpgradeCall},
};
use artifacts::binary::inspect;
use ledger::Release;
use model::{error::Refusal, version::is_older};
use serde_json::Value;

use crate::{
    args,
    commands::waiting::{Step, Waiter},
    document,
    failure::Failure,
    output::{self, printable},
    runtime::{self, Need},
    session::{Session, push::upload},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long to tolerate connection failures. The agent that this command talks to restarts too, and may need
/// several attempts.
const RESTART_TIMEOUT: Duration = Duration::from_secs(240);

pub(crate) async fn upgrade(args: args::Upgrade, session: &Session) -> Result<(), Failure> {
    match args {
        args::Upgrade { status: true, .. } => session.show(calls::ShowUpgrade {}, output::upgrade).await,
        args::Upgrade { abort: true, .. } => session.show(change(UpgradeCall::Abort), output::aborted).await,
        args::Upgrade { finish: true, .. } => {
            session.show(change(UpgradeCall::Finish), output::finished).await
        }
        args::Upgrade { release_key: Some(key), .. } => {
            let key = (key != "none").then_some(key);
            session.show(change(UpgradeCall::SetKey { key }), output::cell::upgrades::release_key).await
        }
        _ => roll(args, session).await,
    }
}

fn change(call: UpgradeCall) -> calls::ControlUpgrade {
    calls::ControlUpgrade { step: call }
}

async fn roll(args: args::Upgrade, session: &Session) -> Result<(), Failure> {
    let is_own = args.binaries.is_empty();
    let paths = if is_own { vec![runtime::get(Need::OwnBinary)?.binary()?] } else { args.binaries };
    let release = release(&paths, &args.digest)?;
    if is_own {
        // Prevent an accidental downgrade. On a node, this program is still the installed binary, even after
        // an upgrade.
        let mut nodes = session.read(calls::ListNodes {}).await?.items;
        nodes.retain(|node| {
            node.version.as_deref().is_some_and(|version| is_older(&release.version, version))
        });
        let newer = output::some_names(nodes.iter().map(|node| node.name.as_str()));
        if !newer.is_empty() {
            let message =
                format!("this program is covey {}, and a newer version runs on {newer}", release.version);
            let hint = "name the binary: covey cell upgrade BINARY; `covey cell upgrade --status` shows the last upgrade";
            return Err(Refusal::conflict(message, hint).into());
        }
    }
    let plan = session.ask(change(UpgradeCall::Plan(release.clone()))).await?;
    for warning in document::read::<Upgrade>(&plan)?.warnings {
        say!("covey: warning: {}", printable(&warning));
    }
    if args.dry_run {
        return session.out.print(&plan, output::upgrade_plan);
    }
    let mut source = None;
    for (path, binary) in paths.iter().zip(&release.binaries) {
        say!(
            "sending covey {} for {} ({} MiB)",
            release.version,
            binary.arch,
            binary.bytes.div_ceil(1 << 20)
        );
        let call = |bytes| calls::UploadBinary { digest: binary.digest.clone(), bytes };
        source = Some(document::read::<Uploaded>(&upload::send(path, call, session).await?)?.node);
    }
    let started = session.ask(change(UpgradeCall::Start { release, source })).await?;
    if args.no_wait {
        return session.out.print(&started, output::upgrade);
    }
    let id = document::read::<Upgrade>(&started)?.id;
    let ended = until_ended(id, session).await?;
    check_complete(&document::read(&ended)?)?;
    session.out.print(&ended, output::upgrade)
}

/// Inspects the binaries, which must all have the same version.
fn release(paths: &[PathBuf], digests: &[String]) -> Result<Release, Refusal> {
    let mut release =
        Release { version: String::new(), level: 0, binaries: Vec::new(), signatures: BTreeMap::new() };
    for path in paths {
        let refuse = |why: String| Refusal::invalid(format_args!("{} {why}", path.display()));
        let found = inspect(path).map_err(|why| refuse(why.to_string()))?;
        let binary = found.binary;
        let hex = |digest: &str| digest.trim_start_matches("sha256:").to_lowercase();
        if !digests.is_empty() && !digests.iter().any(|digest| hex(digest) == hex(&binary.digest)) {
            return Err(refuse(format!("has the digest {}, which --digest does not name", binary.digest)));
        }
        if release.binaries.iter().any(|other| other.arch == binary.arch) {
            return Err(refuse(format!("is a second binary for {}", binary.arch)));
        }
        if !release.binaries.is_empty() && (&found.version, found.level) != (&release.version, release.level)
        {
            return Err(refuse(format!(
                "is covey {}, and the other binary {}",
                found.version, release.version
            )));
        }
        release.version = found.version;
        release.level = found.level;
        if let Some(signature) = read_signature(path)? {
            release.signatures.insert(binary.arch.clone(), signature);
        }
        release.binaries.push(binary);
    }
    Ok(release)
}

/// Reads `BINARY.minisig` if it exists. The nodes decide whether they need a signature.
fn read_signature(binary: &Path) -> Result<Option<String>, Refusal> {
    let path = binary.with_added_extension("minisig");
    let mut text = String::new();
    let read = File::open(&path)
        .and_then(|file| file.take(MAX_SIGNATURE_BYTES as u64 + 1).read_to_string(&mut text));
    let why = match read {
        Ok(bytes) if bytes <= MAX_SIGNATURE_BYTES => return Ok(Some(text)),
        Ok(_) => format!("a signature has at most {MAX_SIGNATURE_BYTES} bytes"),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => error.to_string(),
    };
    Err(Refusal::invalid(format!("cannot read {}: {why}", path.display())))
}

/// Waits for the upgrade `id` to end, and returns its final state.
async fn until_ended(id: u64, session: &Session) -> Result<Value, Failure> {
    let hint = "`covey cell upgrade --status` shows it, `covey cell upgrade --abort` ends it";
    let waiter = Waiter::new("the upgrade continues", hint).tolerating_outages(RESTART_TIMEOUT);
    let mut answer = Value::Null;
    let goal = async || -> Result<Step, Failure> {
        answer = session.ask(calls::ShowUpgrade {}).await?;
        let upgrade: Upgrade = document::read(&answer)?;
        if upgrade.id > id {
            let message = "it has ended, and another upgrade has started".into();
            return Err(Failure::Unsettled { message, hint: "see `covey cell upgrade --status`".into() });
        }
        // A lower id means that the node's copy of the ledger is behind.
        if upgrade.id == id && !upgrade.state.is(UpgradeState::Running) {
            return Ok(Step::Done);
        }
        let held = if answer.get("frozen").is_some() { "; the cell is frozen" } else { "" };
        if let Some(line) = output::upgrade_progress(&upgrade) {
            waiter.show(line + held);
        }
        Ok(Step::RetryAfter(POLL_INTERVAL))
    };
    waiter.until(None, goal).await?;
    Ok(answer)
}

fn check_complete(upgrade: &Upgrade) -> Result<(), Failure> {
    let left = upgrade.nodes.iter().filter(|node| !node.state.is(UpgradedNodeState::Done));
    let left = output::some_names(left.map(|node| node.name.as_str()));
    let (message, hint) = match &upgrade.reason {
        Some(why) => (
            printable(why).into_owned(),
            "that node's agent log has details; `covey cell upgrade --status` shows all nodes",
        ),
        None if upgrade.state.is(UpgradeState::Aborted) => {
            ("it was aborted".into(), "see `covey cell upgrade --status`")
        }
        None if left.is_empty() => return Ok(()),
        None => (
            format!("these nodes were unreachable or cannot run the binary: {left}; all others are upgraded"),
            "repeat the command when they are back; upgraded nodes do not restart again",
        ),
    };
    Err(Failure::Unsettled { message, hint: hint.into() })
}
