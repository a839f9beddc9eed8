//! Contexts (`covey cell context`).

use api::documents::List;
use ledger::Role;
use model::ids::{CellId, Principal};
use serde::{Deserialize, Serialize};

use crate::output::{
    optional,
    table::{RowStyle, Table},
    text,
};

/// An item of `covey cell context`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ContextItem {
    pub(crate) name: String,
    /// Whether commands go to this context.
    pub(crate) current: bool,
    /// The credentials, or `None` for this machine's agent and for a context that cannot be read.
    #[serde(flatten)]
    pub(crate) credentials: Option<ContextCredentials>,
    /// Why the context cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ContextCredentials {
    /// The cell's name.
    pub(crate) cell: String,
    pub(crate) cell_id: CellId,
    pub(crate) principal: Principal,
    pub(crate) role: Role,
    pub(crate) nodes: Vec<String>,
    /// When the certificate expires, in RFC 3339 format, or `None` if it cannot be read.
    pub(crate) until: Option<String>,
}

pub(crate) fn contexts(list: &List<ContextItem>) -> String {
    Table::new(list.items.iter().map(|context| (context, context.credentials.as_ref())))
        .style(|(context, _)| if context.error.is_some() { RowStyle::Error } else { RowStyle::Plain })
        .column("", |(context, _)| if context.current { "*" } else { "" }.to_owned())
        .column("CONTEXT", |(context, _)| text(&context.name))
        .column("CELL", |(context, of)| optional(context.error.as_ref().or(of.map(|of| &of.cell))))
        .column("AS", |(_, of)| optional(of.map(|of| &of.principal.0)))
        .column("ROLE", |(_, of)| optional(of.map(|of| of.role)))
        .column("UNTIL", |(_, of)| optional(of.and_then(|of| of.until.as_ref()?.split('T').next())))
        .column("NODES", |(_, of)| optional(of.map(|of| of.nodes.join(", "))))
        .render("no contexts")
}
