//! `covey user`, `covey quota`, and `covey token ls|rm`.

use placement::{ids::Principal, ledger::NewBounds};
use serde_json::json;
use wire::{
    Call, ChangeCall, ReadCall,
    documents::{List, cell},
};

use crate::{
    args::{
        access::{Bounds, Quota, SetQuota, TokenVerb, User},
        node_values::Capacity,
    },
    document,
    failure::Failure,
    output::{self, Output},
    session::Session,
};

pub(super) async fn user(verb: User, session: &Session, out: &mut Output) -> Result<(), Failure> {
    match verb {
        User::Ls => out.print(&session.ask(Call::Read(ReadCall::Principals)).await?, output::users),
        User::Rm { name, login } => {
            let shown = if login.is_some() { output::login_removed } else { output::user_removed };
            let call = ChangeCall::RemoveUser { principal: Principal(name), login };
            out.print(&session.ask(Call::Change(call)).await?, shown)
        }
    }
}

pub(super) async fn token(verb: TokenVerb, session: &Session, out: &mut Output) -> Result<(), Failure> {
    match verb {
        TokenVerb::Ls => out.print(&session.ask(Call::Read(ReadCall::Tokens)).await?, output::tokens),
        TokenVerb::Rm { id, with_nodes } => {
            let mut answer = session.ask(Call::Change(ChangeCall::RemoveToken { id })).await?;
            if with_nodes {
                // One after the other, so that the cell keeps a majority. If it is interrupted, the same command goes on.
                let nodes = document::read::<cell::Removed>(&answer)?.nodes;
                for node in nodes.iter().cloned() {
                    session
                        .ask(Call::Change(ChangeCall::NodeRemove { node, leaves: false, force: true }))
                        .await?;
                    answer["changed"] = true.into();
                }
            }
            out.print(&answer, |token| output::token_removed(token, with_nodes))
        }
    }
}

pub(super) async fn quota(verb: Quota, session: &Session, out: &mut Output) -> Result<(), Failure> {
    match verb {
        Quota::Ls => out.print(&session.ask(Call::Read(ReadCall::Quotas)).await?, output::quotas),
        Quota::Capacity => {
            out.print(&session.ask(Call::Read(ReadCall::Quotas)).await?, output::quota_capacity)
        }
        Quota::Set(SetQuota { owner, band, limits, until, force }) => {
            let Capacity(limits) = limits.join(",").parse().map_err(Failure::Arguments)?;
            let until_ms = until.map(|until| until.0);
            let call = ChangeCall::SetQuota { owner, band, limits: limits.clone(), until_ms, force };
            out.print(&session.ask(Call::Change(call)).await?, |quota| output::quota_changed(quota, &limits))
        }
        Quota::Bounds(args) => bounds(args, session, out).await,
        Quota::Rm { owner, band } => {
            let answer = session.ask(Call::Change(ChangeCall::RemoveQuota { owner, band })).await?;
            out.print(&answer, output::quota_removed)
        }
    }
}

async fn bounds(args: Bounds, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let bounds = NewBounds { jobs: args.jobs, tasks: args.tasks, ledger_bytes: args.ledger };
    if let Some(owner) = args.owner.clone().filter(|_| bounds != NewBounds::default()) {
        let answer = session.ask(Call::Change(ChangeCall::SetBounds { owner, bounds })).await?;
        return out.print(&answer, |owner| output::bounds(std::slice::from_ref(owner)));
    }
    let answer = session.ask(Call::Read(ReadCall::Quotas)).await?;
    let mut items = document::read::<cell::Quotas>(&answer)?.bounds;
    items.retain(|item| args.owner.as_ref().is_none_or(|owner| *owner == item.owner));
    out.print(&json!({"items": items}), |list: &List<cell::Bounds>| output::bounds(&list.items))
}

/// What the verb does, for errors.
pub(super) fn describe_user(verb: &User) -> String {
    match verb {
        User::Ls => "list users".into(),
        User::Rm { name, .. } => format!("remove the user {name}"),
    }
}

/// What the verb does, for errors.
pub(super) fn describe_quota(verb: &Quota) -> String {
    match verb {
        Quota::Set(new) => format!("set the quota of {}", new.owner),
        Quota::Rm { owner, .. } => format!("remove the quota of {owner}"),
        Quota::Bounds(_) => "show or change the bounds of owners".into(),
        _ => "show quotas".into(),
    }
}
