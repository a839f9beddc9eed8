//! `covey alert`. `evaluate` fires and resolves alerts, and `deliver` sends them. No response, event or error
//! contains a receiver's URL.

mod deliver;
mod evaluate;

use std::collections::BTreeMap;

use agent_member::{journal::of_cell, secrets};
use api::{EventRecord, calls::AlertDocument, observe::monitoring::AlertsChanged};
use ledger::{Command, Monitoring, Receiver};
use model::{
    error::{ErrorCode, Refusal},
    ids::JobKey,
    job::monitoring::{AlertFile, NewReceiver},
};
use wire::monitoring::{MonitoringRequest, MonitoringResponse};

use super::{Context, Decided, Services, change::owner_of, invalid};

pub(crate) use self::evaluate::{HandOver, run};

pub(super) async fn set(
    cx: &Context<'_>,
    owner: Option<&String>,
    document: &AlertDocument,
) -> Decided<AlertsChanged> {
    let AlertFile { rules, receivers } = AlertFile::from_document(&document.0).map_err(Refusal::from)?;
    check_rules(&rules)?;
    let sealed = receivers.into_iter().map(|new| Ok((new.name.clone(), seal(cx.services, new)?)));
    let receivers: BTreeMap<String, Receiver> = sealed.collect::<Result<_, Refusal>>()?;
    let names = (rules.iter().map(|rule| rule.name.clone()).collect(), receivers.keys().cloned().collect());
    change(cx, Monitoring::Set { owner: owner_of(&cx.stamp, owner)?, rules, receivers }, names).await
}

/// Refuses a rule whose regular expressions the nodes could not use. The ledger checks only their syntax.
pub(super) fn check_rules(rules: &[model::job::monitoring::Rule]) -> Result<(), Refusal> {
    for (name, gate) in rules.iter().filter_map(|rule| Some((&rule.name, rule.gate()?))) {
        if let Err(why) = agent_core::metrics::gate::Meter::small(&gate) {
            let hint = "simplify it; character classes in rules match only ASCII";
            return Err(Refusal::new(
                ErrorCode::Invalid,
                format_args!("the rule `{name}` cannot be used: {why}"),
                Some(hint),
            ));
        }
    }
    Ok(())
}

/// Seals a receiver's URL. An unchanged URL keeps its ciphertext, so that the ledger sees no change.
fn seal(
    services: &Services,
    NewReceiver { name, kind, url, owners }: NewReceiver,
) -> Result<Receiver, Refusal> {
    let parsed = reqwest::Url::parse(&url);
    let parsed =
        parsed.map_err(|why| invalid(format!("the URL of the receiver {name} is not valid: {why}")))?;
    let old = services.cell.state().settings.alerts.receivers.get(&name).map(|old| old.url.clone());
    let old = old.filter(|old| secrets::open(&services.identity, old).is_ok_and(|old| old == url.as_bytes()));
    let url = old.map_or_else(|| secrets::seal(&services.identity, url.as_bytes()), Ok)?;
    Ok(Receiver { kind, url, origin: parsed.origin().ascii_serialization(), owners, index: 0 })
}

pub(super) async fn remove_rule(cx: &Context<'_>, JobKey { owner, name }: JobKey) -> Decided<AlertsChanged> {
    let names = (vec![name.clone()], Vec::new());
    change(cx, Monitoring::RemoveRule { owner, name }, names).await
}

pub(super) async fn remove_receiver(cx: &Context<'_>, name: &str) -> Decided<AlertsChanged> {
    change(cx, Monitoring::RemoveReceiver { name: name.into() }, (Vec::new(), vec![name.into()])).await
}

/// Commits the change of the rules and receivers with these names, and records its event.
async fn change(
    cx: &Context<'_>,
    command: Monitoring,
    (rules, receivers): (Vec<String>, Vec<String>),
) -> Decided<AlertsChanged> {
    let is_set = matches!(command, Monitoring::Set { .. });
    let (kind, verb) = if is_set { ("alerts_set", "set") } else { ("alerts_removed", "removed") };
    let named = rules.iter().map(|name| format!("the rule {name}"));
    let named: Vec<String> =
        named.chain(receivers.iter().map(|name| format!("the receiver {name}"))).collect();
    let text = format!("{} {verb} {}", cx.by(), named.join(", "));
    let event = EventRecord { owner: command.owner().cloned(), ..of_cell(kind, text) };
    let changed = cx.commit(Command::Monitoring(command), event).await?;
    let has_receiver = !cx.ledger().settings.alerts.receivers.is_empty();
    Ok(AlertsChanged { rules, receivers, changed, has_receiver })
}

/// Handles a monitoring request from another node.
pub(super) async fn answer(
    services: &Services,
    request: MonitoringRequest,
) -> Result<MonitoringResponse, Refusal> {
    Ok(match request {
        MonitoringRequest::Metrics { task, select } => {
            MonitoringResponse::Metrics(Box::new(services.scraper.of_task(task, select).await))
        }
        MonitoringRequest::Figures => MonitoringResponse::Figures(services.scraper.figures().await),
        MonitoringRequest::TakeAlerts(alerts) => {
            services.hand_over.take(alerts)?;
            MonitoringResponse::Taken
        }
    })
}
