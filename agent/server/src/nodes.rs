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
    change::ChangeHandler,
    connection::{Answered, Decided},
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

impl DirectHandler for calls::Invite {
    type State = Nodes;

    async fn respond(self, _: &Context<'_>, nodes: &Nodes, client: Client<'_>) -> Responded<Self> {
        invite::invite(&nodes.cell, &self.address, client.out).await
    }
}

impl ChangeHandler for calls::Label {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        roster::label(cx, &self.node, self.labels.clone()).await
    }
}

impl ChangeHandler for calls::Drain {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        roster::drain(cx, &self.node, self.on, self.leaves, self.deadline_ms).await
    }
}

impl ChangeHandler for calls::RemoveNode {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        roster::remove(cx, &self.node, self.leaves, self.force).await
    }
}

impl DirectHandler for calls::PruneNode {
    type State = Nodes;

    async fn respond(self, _: &Context<'_>, nodes: &Nodes, _: Client<'_>) -> Responded<Self> {
        Ok(orphans::prune(nodes, self.node.as_deref()).await?)
    }
}

impl ChangeHandler for calls::ChangeWorker {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        workers::change(cx, &self.node, &self.change).await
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

impl DirectHandler for calls::ShutDownNode {
    type State = Nodes;

    async fn respond(self, _: &Context<'_>, nodes: &Nodes, client: Client<'_>) -> Responded<Self> {
        shutdown::shut_down(nodes, client.out).await
    }
}
