//! `covey cell`.

pub(crate) mod upgrades;

use api::{
    Call, Secret, calls,
    documents::cell::{recovery::Trusted, rotation::Rotation},
    recovery::{RecoverCall, Resolution},
    rotation::RotateCall,
};
use ledger::{DomainSettings, ImageSettings, LogSettings, NodeLossSettings};
use model::error::ErrorCode;
use serde_json::json;

use super::waiting::Waiter;
use crate::{
    args::{
        Verb,
        cell::{
            Rotate, Setting,
            recovery::{Recover, RecoverVerb},
        },
        nouns::{Cell, Report},
    },
    document,
    failure::Failure,
    output::{self, printable},
    question::confirm,
    session::Session,
};

pub(super) async fn set(settings: Vec<Setting>, session: &Session) -> Result<(), Failure> {
    let mut lost_after_ms = None;
    let mut range = None;
    let mut node_loss = NodeLossSettings::default();
    let mut domains = DomainSettings::default();
    let mut images = ImageSettings::default();
    let mut logs = LogSettings::default();
    for setting in settings {
        match setting {
            Setting::LostAfter(after) => lost_after_ms = Some(after.millis()),
            Setting::Range(new) => range = Some(new),
            Setting::BrakeNodes(nodes) => node_loss.brake_nodes = Some(nodes),
            Setting::BrakeRate(rate) => node_loss.brake_rate = Some(rate),
            Setting::Logs(url) => logs.logs = Some(url),
            Setting::LogsHeaders(secret) => logs.logs_headers = Some(secret),
            Setting::Acme(url) => domains.acme = Some(url),
            Setting::AcmeCa(pem) => domains.acme_ca = Some(pem),
            Setting::TrustedProxies(networks) => domains.trusted_proxies = Some(networks),
            Setting::ProxyImage(image) => domains.proxy_image = Some(image),
            Setting::BuildImage(image) => images.build_image = Some(image),
            Setting::GitImage(image) => images.git_image = Some(image),
            Setting::RebalanceAfter(after) => node_loss.rebalance_after_ms = Some(after.millis()),
        }
    }
    session
        .show(calls::SetCell { lost_after_ms, range, node_loss, domains, images, logs }, output::cell)
        .await
}

/// `covey cell ca`.
pub(super) async fn site_authority(session: &Session) -> Result<(), Failure> {
    let Some(root) = session.read(calls::ShowCell {}).await?.document.site_authority else {
        let message = "no domain has a certificate from the cell's authority yet";
        let hint = "first run a job with an internal name, such as domain = \"app.localhost\"";
        return Err(Failure::not_found(message, hint));
    };
    if session.out.is_json() {
        return session.out.print_json(&json!({ "certificate": root }));
    }
    root.lines().try_for_each(|line| session.out.print_text(&printable(line)))
}

pub(super) async fn rotate(args: Rotate, session: &Session) -> Result<(), Failure> {
    if args.dismiss {
        let text = |_: &Rotation| {
            "the cell keeps its authority, and `covey why` no longer asks for a rotation".to_owned()
        };
        return session.show(calls::Rotate { step: RotateCall::Dismiss }, text).await;
    }
    let call = match args {
        Rotate { status: true, .. } => Call::from(calls::ShowRotation { wait_for: None }),
        Rotate { finish: true, .. } => Call::from(calls::Rotate { step: RotateCall::Finish }),
        _ => Call::from(calls::Rotate { step: RotateCall::Start { grace_ms: args.grace.millis() } }),
    };
    let begun = session.ask(call).await?;
    let id = document::read::<Rotation>(&begun)?.id;
    if args.status || args.no_wait || id == 0 {
        return session.out.print(&begun, output::rotation);
    }
    let waiter = Waiter::new("the rotation continues", "`covey cell rotate --status` shows it");
    let ended = session.ask_with_progress(calls::ShowRotation { wait_for: Some(id) }, |what, done, total| {
        waiter.show(format!("{done} of {total} {}", printable(what)));
    });
    let ended = waiter.during(ended).await?;
    session.out.print(&ended, output::rotation)
}

/// Whether the verb's own output says that the cell is frozen.
pub(crate) fn shows_freeze(verb: &Verb) -> bool {
    matches!(verb, Verb::Cell(Cell::Freeze(_) | Cell::Thaw) | Verb::Report(Report::Top(_)) | Verb::Logs(_))
}

/// Prints a note if a response said that the cell is frozen. The note goes to stdout after a view of the
/// cell, and otherwise to stderr, since programs may be parsing the output.
pub(crate) fn note_freeze(session: &Session) {
    match session.frozen().filter(|_| !session.out.is_json()).map(|frozen| output::freeze_note(&frozen)) {
        Some(note) if session.out.has_shown_cell() => _ = session.out.print_text(&note),
        Some(note) => say!("{}", note.trim_end()),
        None => {}
    }
}

pub(crate) async fn recover(args: Recover, session: &Session) -> Result<(), Failure> {
    let Recover { verb, yes, off, new_authority } = args;
    match verb {
        Some(RecoverVerb::Trust { .. }) if !session.is_local() => {
            Err(Failure::local_only("`covey cell recover trust` changes the node on which it runs"))
        }
        Some(RecoverVerb::Trust { address, fingerprint, token }) => {
            let token = token.map(|given| crate::context::token::read(&given, "--token")).transpose()?;
            let secret = token.as_ref().map(|token| Secret(token.secret().to_owned()));
            let fingerprint = token.map(|token| token.cell.0).or(fingerprint).unwrap_or_default();
            let text = |done: &Trusted| format!("{} trusts the new authority", printable(&done.name));
            session.show(calls::Trust { address: address.to_string(), fingerprint, secret }, text).await
        }
        None => {
            let call = RecoverCall { dry_run: false, off: off.clone(), new_authority };
            match recover_cell(call, yes, session).await {
                Err(Failure::Refused(refusal))
                    if refusal.code == ErrorCode::HasMajority && !off.is_empty() =>
                {
                    session.show(calls::Resolve { verb: Resolution::Off, names: off }, output::resolved).await
                }
                done => done,
            }
        }
    }
}

async fn recover_cell(call: RecoverCall, yes: bool, session: &Session) -> Result<(), Failure> {
    if !yes {
        let planned =
            session.read(calls::Recover { options: RecoverCall { dry_run: true, ..call.clone() } }).await?;
        say!("{}", output::recovered(&planned).trim_end());
        confirm("Recover the cell?")?;
    }
    session.show(calls::Recover { options: call }, output::recovered).await
}
