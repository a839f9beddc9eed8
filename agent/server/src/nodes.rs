//! Requests about nodes: labels, drains, roles, removal and shutdown.

mod invite;
mod leave;
mod log_level;
pub(crate) mod orphans;
pub(crate) mod roster;
mod shutdown;
pub mod workers;

use std::sync::Arc;

use agent_control::errors::no_quorum;
use agent_core::explain::documents;
use agent_member::{
    cell::Cell,
    handles::{Handles, node_handle::NodeHandle},
    journal::Journal,
};
use agent_node::storage::mirrors::Mirrors;
use api::calls;
use oci::cgroup::Tree;
use tokio::sync::Notify;

use crate::request::{
    connection::Answered,
    context::Context,
    handler::{Client, DirectHandler, Responded, StreamHandler},
    read::{Query, ReadHandler, list},
    sink::Sink,
};

/// What the handlers need that act on this node itself: leave, shutdown and prune.
pub(crate) struct Nodes {
    cell: Cell,
    journal: Journal,
    node: NodeHandle,
    tree: Tree,
    mirrors: Mirrors,
    /// Notified when this node has left the cell. The agent then stops and ends all remaining containers.
    left: Arc<Notify>,
}

impl Nodes {
    pub(crate) fn new(handles: &Handles, tree: Tree, mirrors: Mirrors, left: Arc<Notify>) -> Self {
        Nodes {
            cell: handles.cell.clone(),
            journal: handles.journal.clone(),
            node: handles.node.clone(),
            tree,
            mirrors,
            left,
        }
    }
}

impl ReadHandler for calls::ListNodes {
    type State = ();

    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_state(|core| {
            let rows = core.nodes();
            Box::new(move |seen, coverage| {
                Ok(list(seen, coverage, rows.iter().map(|row| documents::node(row, seen)).collect()))
            })
        })
    }
}

impl ReadHandler for calls::SummarizeNode {
    type State = ();

    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_survey(move |view| {
            let name = &self.node;
            let node = agent_control::roster::find_node(&view.seen.ledger, name)?;
            let unknown = || no_quorum(format!("the placer does not know the node {name} yet"));
            view.survey.node(view.core, view.seen, node, view.may_read).ok_or_else(unknown)
        })
    }
}

impl DirectHandler for calls::PruneNode {
    type State = Nodes;

    async fn respond(self, _: &Context<'_>, nodes: &Nodes, _: Client<'_>) -> Responded<Self> {
        Ok(orphans::prune(nodes, self.node.as_deref()).await?)
    }
}

impl StreamHandler<()> for calls::Leave {
    type State = Nodes;

    async fn stream(
        self,
        cx: &Context<'_>,
        nodes: &Nodes,
        out: &mut Sink<'_, Self::Response, ()>,
    ) -> Answered {
        leave::leave(cx, nodes, self.deadline_ms, out).await
    }
}
