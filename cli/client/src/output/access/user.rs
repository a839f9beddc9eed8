//! Users, their rights, and tokens.

use api::documents::{
    List,
    cell::{KnownToken, Removed, User},
};
use ledger::Role;

use crate::output::{joined, notes, optional, table::Table, text};

pub(crate) fn users(list: &List<User>) -> String {
    let is_admin = |user: &User| user.rights.as_ref().is_some_and(|of| of.role.is(Role::Admin));
    Table::new(&list.items)
        .column("USER", |user| text(&user.name))
        .column("ROLE", role)
        .column("SINCE", |user| optional(user.rights.as_ref().map(|of| &of.created)))
        .column("LOGINS", |user| optional(user.rights.as_ref().map(|of| joined(&of.logins, " "))))
        .column("RIGHTS", |user| if is_admin(user) { "all".to_owned() } else { rights(user) })
        .render("no users yet; `covey user add NAME` adds one")
        + &notes(&list.coverage)
}

pub(crate) fn granted(user: &User) -> String {
    let already = if user.changed == Some(false) { "already " } else { "" };
    format!("{} {already}has the rights: {}", text(&user.name), rights(user))
}

fn role(user: &User) -> String {
    match &user.rights {
        Some(rights) if rights.read_only => "read-only".to_owned(),
        rights => optional(rights.as_ref().map(|of| &of.role)),
    }
}

fn rights(user: &User) -> String {
    text(joined(user.rights.iter().flat_map(|of| &of.grants), " "))
}

pub(crate) fn user_removed(user: &Removed) -> String {
    format!("{} no longer has access; no job was stopped", text(&user.name))
}

pub(crate) fn login_removed(user: &Removed) -> String {
    format!("this login of {} no longer has access", text(&user.name))
}

pub(crate) fn tokens(list: &List<KnownToken>) -> String {
    let table = Table::fitting(&list.items, false)
        .column("ID", |it| text(&it.id))
        .column("ROLE", |it| text(&it.role))
        .column("NAME", token_name)
        .column("USED", |it| match it.uses {
            _ if it.api.is_some() => "-".to_owned(),
            0 => text(it.used),
            uses => format!("{} of {uses}", it.used),
        })
        .column("EXPIRES", |it| text(if it.expires.is_empty() { "ended" } else { &it.expires }))
        .column("BY", |it| optional(it.by.as_ref()))
        .column("NODES", |it| text(joined(&it.nodes, " ")));
    table.render("no tokens; `covey cell token` creates one") + &notes(&list.coverage)
}

/// Adds the owner and the stack to the name of an API token.
fn token_name(token: &KnownToken) -> String {
    let Some(api) = &token.api else { return optional(token.name.as_ref()) };
    let stack = api.stack.as_ref().map(|stack| format!(" (stack {stack})")).unwrap_or_default();
    let access = if api.read_only { " (read-only)" } else { "" };
    text(format!("{}@{}{stack}{access}", api.name, api.owner))
}

/// Formats the result of `token rm`. `with_nodes` says whether the token's nodes were also removed.
pub(crate) fn token_removed(token: &Removed, with_nodes: bool) -> String {
    let nodes = text(joined(&token.nodes, ", "));
    let nodes = match with_nodes {
        _ if token.nodes.is_empty() => String::new(),
        true => format!("\nremoved the nodes that joined with it: {nodes}"),
        false => format!("\nthe nodes that joined with it stay, unless --with-nodes is given: {nodes}"),
    };
    format!("the token {} cannot be used any more{nodes}", text(&token.name))
}
