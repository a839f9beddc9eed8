//! `covey snapshot restore`. It compares the snapshot with one of the present, and sends the difference in parts.

use ::agent::secrets::saved::{self, Opened, Opener};
use placement::{ids::JobKey, ledger::RestorePlan};
use serde_json::json;
use wire::{
    Call, ChangeCall, JobName,
    backup::BackupChange,
    snapshot::{CellSnapshot, SavedSecret},
};

use super::{download, load};
use crate::{
    args::snapshot::Restore,
    commands::{recover::confirm, secret},
    failure::Failure,
    output,
    session::Session,
    snapshot_file,
};

pub(super) async fn restore(args: Restore, session: &Session) -> Result<(), Failure> {
    let snapshot = load(&args.source, session).await?;
    let Opened { secrets, receivers } = open_secrets(&args, &snapshot)?;
    let present = download(Call::Snapshot, session).await?;
    let present = snapshot_file::parse(&present, "the present state".as_ref())?;
    let tables = receivers.iter().filter_map(|document| document["receiver"].as_array()).flatten();
    let named: Vec<&str> = tables.filter_map(|table| table["name"].as_str()).collect();
    let plan = RestorePlan::new(&snapshot.ledger, &present.ledger, args.keep_others, &::agent::proxy_job())?;
    let names = |jobs: &[JobKey]| jobs.iter().map(ToString::to_string).collect::<Vec<_>>();
    let omitted = snapshot.omitted_secrets
        + snapshot.secrets.as_ref().map_or(0, |it| it.count).saturating_sub(secrets.len());
    let mut document = json!({
        "restored": !args.dry_run, "start": names(&plan.start), "change": names(&plan.change), "stop": names(&plan.stop),
        "unchanged": plan.unchanged, "ended": plan.ended, "with_volumes": names(&plan.with_volumes),
        "secrets": secrets.len(), "omitted_secrets": omitted, "receivers": named,
    });
    let planned = output::restore_plan(&snapshot, &plan, (secrets.len(), omitted), &named);
    if args.dry_run {
        document["parts"] = json!(plan.parts);
        return session.out.print_either(&document, &planned);
    }
    say!("{}", planned.trim_end());
    if !args.yes {
        confirm("Restore the snapshot?")?;
    }
    let done = format!(
        "restored (jobs started: {}, changed: {}, stopped: {})",
        plan.start.len(),
        plan.change.len(),
        plan.stop.len()
    );
    let mut changes: Vec<_> =
        plan.parts.into_iter().map(|part| ChangeCall::Backup(BackupChange::Restore(part.into()))).collect();
    let set = |SavedSecret { owner, name, value }| ChangeCall::SetSecret {
        secret: JobName { owner: Some(owner), name },
        value,
    };
    // Before the jobs, so that each task starts once, and with the right values.
    let first = changes.len().min(1);
    changes.splice(first..first, secrets.into_iter().map(set));
    changes.extend(receivers.map(|document| ChangeCall::SetAlerts { owner: None, document }));
    for (sent, change) in changes.into_iter().enumerate() {
        session.ask(change).await.inspect_err(|_| {
            if sent > 0 {
                say!("covey: a part of the snapshot was restored; the same command restores the rest");
            }
        })?;
    }
    session.out.print_either(&document, &done)
}

fn open_secrets(args: &Restore, snapshot: &CellSnapshot) -> Result<Opened, Failure> {
    let sealed = snapshot.secrets.as_ref().filter(|sealed| sealed.count > 0 || sealed.receivers.is_some());
    let Some(sealed) = sealed.filter(|_| !args.without_secrets) else { return Ok(Opened::default()) };
    let opener = match (&args.password_file, &args.key_file) {
        (Some(path), _) => Opener::Passphrase(secret::first_line(path)?),
        (_, Some(path)) => Opener::Key(secret::small_file(path)?),
        (None, None) => {
            let option = if sealed.key.is_some() { "--password-file" } else { "--key-file" };
            let hint = format!("{option} FILE opens them; --without-secrets leaves them out");
            return Err(Failure::new("invalid", "the snapshot has sealed secrets", Some(&hint)));
        }
    };
    Ok(saved::open(sealed, &opener)?)
}
