//! Users, their rights, their quotas, and tokens.

use placement::{
    job::quantity::format_bytes,
    ledger::Role,
    obstacle::{format_amount, resource_name},
    resources::Resources,
};
use wire::documents::{
    List,
    cell::{Bounds, KnownToken, Quota, QuotaChange, Quotas, Removed, User},
};

use super::{
    joined, notes, optional,
    table::{RowStyle, Table},
    text,
};

pub(crate) fn users(list: &List<User>) -> String {
    let mut table = Table::new(&["USER", "ROLE", "SINCE", "LOGINS", "RIGHTS"]);
    for user in &list.items {
        let rights = match &user.rights {
            Some(of) if of.role.is(Role::Admin) => "all".to_owned(),
            _ => rights(user),
        };
        let (role, created) =
            (user.rights.as_ref().map(|of| &of.role), user.rights.as_ref().map(|of| &of.created));
        let logins = text(joined(user.rights.iter().flat_map(|of| &of.logins), " "));
        table.row(RowStyle::Plain, [text(&user.name), optional(role), optional(created), logins, rights]);
    }
    table.render("no user has logged in yet; `covey token --role user --name NAME` creates a token for one")
        + &notes(&list.coverage)
}

pub(crate) fn granted(user: &User) -> String {
    let already = if user.changed == Some(false) { "already " } else { "" };
    format!("{} {already}has the rights: {}", text(&user.name), rights(user))
}

fn rights(user: &User) -> String {
    text(joined(user.rights.iter().flat_map(|of| &of.grants), " "))
}

pub(crate) fn user_removed(user: &Removed) -> String {
    format!("{} has no access any more; jobs of this owner go on", text(&user.name))
}

pub(crate) fn login_removed(user: &Removed) -> String {
    format!("this login of {} has no access any more", text(&user.name))
}

pub(crate) fn tokens(list: &List<KnownToken>) -> String {
    let mut table = Table::fitting(&["ID", "ROLE", "NAME", "USED", "EXPIRES", "BY", "NODES"], false);
    for token in &list.items {
        let has_ended = token.expires.is_empty();
        let cells = [
            text(&token.id),
            text(&token.role),
            optional(token.name.as_ref()),
            if token.uses == 0 {
                token.used.to_string()
            } else {
                format!("{} of {}", token.used, token.uses)
            },
            text(if has_ended { "ended" } else { &token.expires }),
            optional(token.by.as_ref()),
            text(joined(&token.nodes, " ")),
        ];
        table.row(RowStyle::Plain, cells);
    }
    table.render("no tokens; `covey token` creates one") + &notes(&list.coverage)
}

/// `with_nodes`: its nodes were removed, too.
pub(crate) fn token_removed(token: &Removed, with_nodes: bool) -> String {
    let nodes = text(joined(&token.nodes, ", "));
    let nodes = match with_nodes {
        _ if token.nodes.is_empty() => String::new(),
        true => format!("\nremoved the nodes that joined with it: {nodes}"),
        false => format!("\nthe nodes that joined with it stay, unless --with-nodes is given: {nodes}"),
    };
    format!("the token {} cannot be used any more{nodes}", text(&token.name))
}

pub(crate) fn bounds(owners: &[Bounds]) -> String {
    let mut table = Table::new(&["OWNER", "JOBS", "TASKS", "LEDGER"]);
    for Bounds { owner, limits, used } in owners {
        let row = [
            text(owner),
            format!("{} of {}", used.jobs, limits.jobs),
            format!("{} of {}", used.tasks, limits.tasks),
            format!("{}KiB of {}", used.ledger_bytes.div_ceil(1024), format_bytes(limits.ledger_bytes)),
        ];
        table.row(RowStyle::Plain, row);
    }
    table.render("no jobs, and the default bounds: `covey quota bounds --help`")
}

/// `cpu 12 of 20`, for each resource that a quota names.
fn usage(quota: &Quota) -> String {
    let of = |(name, limit): (&String, &u64)| {
        let used = format_amount(name, quota.used.get(name));
        format!("{} {used} of {}", resource_name(name), format_amount(name, *limit))
    };
    text(quota.limits.0.iter().map(of).collect::<Vec<_>>().join(", "))
}

pub(crate) fn quotas(quotas: &Quotas) -> String {
    let mut table = Table::fitting(&["OWNER", "BAND", "USED", "UNTIL"], false);
    for quota in &quotas.items {
        let row = [text(&quota.owner), text(&quota.band), usage(quota), optional(quota.until.as_ref())];
        table.row(RowStyle::Plain, row);
    }
    table.render("no quotas; `covey quota set OWNER BAND cpu=20 memory=64GiB` sets one")
}

pub(crate) fn quota_capacity(quotas: &Quotas) -> String {
    let mut table = Table::fitting(&["RESOURCE", "CAPACITY", "PROMISED"], false);
    let mut all: Resources = quotas.capacity.clone();
    all.add(&quotas.promised);
    for name in all.0.keys() {
        let (has, promised) = (quotas.capacity.get(name), quotas.promised.get(name));
        let look = if promised > has { RowStyle::Error } else { RowStyle::Plain };
        table.row(look, [text(resource_name(name)), format_amount(name, has), format_amount(name, promised)]);
    }
    table.render("no node has reported yet")
}

pub(crate) fn quota_changed(quota: &QuotaChange, limits: &Resources) -> String {
    let limits =
        limits.0.iter().map(|(name, most)| format!("{} {}", resource_name(name), format_amount(name, *most)));
    let limits = limits.collect::<Vec<_>>().join(", ");
    let already = if quota.changed { "" } else { "already " };
    format!(
        "{} {already}has this quota in the band {}: {limits}; other resources have no limit",
        text(&quota.owner),
        text(&quota.band)
    )
}

pub(crate) fn quota_removed(quota: &QuotaChange) -> String {
    format!("{} has no quota in the band {} any more", text(&quota.owner), text(&quota.band))
}
