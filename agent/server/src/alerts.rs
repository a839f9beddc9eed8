//! `covey cell alert`: lists alerts, and changes rules and receivers. No response, event or error contains a
//! receiver's URL.

use std::collections::BTreeMap;

use agent_control::errors::invalid;
use agent_core::monitoring::alerts::messages;
use agent_member::{cell::Cell, identity::IdentityHandle, journal::of_cell, secrets};
use api::{EventRecord, calls, observe::monitoring::AlertsChanged};
use host::{
    budget::{Payer, compute},
    lanes::Lanes,
};
use ledger::{Command, Monitoring, Receiver};
use model::{
    error::Refusal,
    ids::JobKey,
    job::monitoring::{AlertFile, NewReceiver, Rule},
};

use crate::request::{
    change::ChangeHandler,
    connection::Decided,
    context::{Context, owner_of},
    read::{Query, ReadHandler, list},
};

impl ReadHandler for calls::ListAlerts {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let reader = cx.stamp.principal.clone();
        Query::from_ledger(move |seen, coverage| {
            Ok(messages::list(&seen.ledger, &reader, list(seen, coverage, Vec::new())))
        })
    }
}

impl ChangeHandler for calls::SetAlerts {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let owner = self.owner.as_ref();
        let AlertFile { rules, receivers } =
            AlertFile::from_document(&self.document.0).map_err(Refusal::from)?;
        check_within_budget(cx, rules.clone()).await?;
        let sealed =
            receivers.into_iter().map(|new| Ok((new.name.clone(), seal(cx.cell, cx.identity, new)?)));
        let receivers: BTreeMap<String, Receiver> = sealed.collect::<Result<_, Refusal>>()?;
        let rule_names = rules.iter().map(|rule| rule.name.clone()).collect();
        let receiver_names = receivers.keys().cloned().collect();
        change(
            cx,
            Monitoring::Set { owner: owner_of(&cx.stamp, owner)?, rules, receivers },
            rule_names,
            receiver_names,
        )
        .await
    }
}

/// Runs [`check_rules`] in the caller's lane, because a request can contain thousands of regular expressions.
pub(crate) async fn check_within_budget(cx: &Context<'_>, rules: Vec<Rule>) -> Result<(), Refusal> {
    static COMPILING: Lanes<1> = Lanes::new();
    if rules.is_empty() {
        return Ok(());
    }
    let owner = owner_of(&cx.stamp, None)?;
    let is_tenant =
        cx.ledger().acts_as_token(&cx.stamp.principal) || cx.ledger().node_ceilings(&owner).is_some();
    let checked = compute(&COMPILING, Payer { owner: &owner, is_tenant }, move |budget| {
        rules.chunks(1).try_for_each(|rule| {
            let hint = "simplify their regular expressions, or submit fewer rules at once";
            let refusal = |why| Refusal::invalid(format!("cannot check the rules: {why}")).with_hint(hint);
            budget.check().map_err(refusal)?;
            check_rules(rule)
        })
    });
    checked.await?
}

/// Refuses a rule whose regular expressions the nodes could not use. The ledger checks only their syntax.
pub(crate) fn check_rules(rules: &[Rule]) -> Result<(), Refusal> {
    for (name, gate) in rules.iter().filter_map(|rule| Some((&rule.name, rule.gate()?))) {
        if let Err(why) = agent_core::monitoring::metrics::gate::Meter::small(&gate) {
            let hint = "simplify it; character classes in rules match only ASCII";
            return Err(
                Refusal::invalid(format_args!("the rule `{name}` cannot be used: {why}")).with_hint(hint)
            );
        }
    }
    Ok(())
}

/// Seals a receiver's URL. An unchanged URL keeps its ciphertext, so that the ledger sees no change.
fn seal(
    cell: &Cell,
    identity: &IdentityHandle,
    NewReceiver { name, kind, url, owners }: NewReceiver,
) -> Result<Receiver, Refusal> {
    let parsed = reqwest::Url::parse(&url);
    let parsed =
        parsed.map_err(|why| invalid(format!("the URL of the receiver {name} is not valid: {why}")))?;
    let old = cell.state().settings.alerts.receivers.get(&name).map(|old| old.url.clone());
    let old = old.filter(|old| secrets::open(identity, old).is_ok_and(|old| old == url.as_bytes()));
    let url = old.map_or_else(|| secrets::seal(identity, url.as_bytes()), Ok)?;
    Ok(Receiver { kind, url, origin: parsed.origin().ascii_serialization(), owners, index: 0 })
}

impl ChangeHandler for calls::RemoveRule {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let JobKey { owner, name } = cx.key(&self.rule);
        let rules = vec![name.clone()];
        change(cx, Monitoring::RemoveRule { owner, name }, rules, Vec::new()).await
    }
}

impl ChangeHandler for calls::RemoveReceiver {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let name = self.name.as_str();
        change(cx, Monitoring::RemoveReceiver { name: name.into() }, Vec::new(), vec![name.into()]).await
    }
}

/// Commits the change of the rules and receivers with these names, and records its event.
async fn change(
    cx: &Context<'_>,
    command: Monitoring,
    rules: Vec<String>,
    receivers: Vec<String>,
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
