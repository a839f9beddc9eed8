//! The handlers of [`calls::NodesCall`].

use agent_core::explain::documents;
use api::calls;

use crate::server::{
    Answered, Context, Decided,
    change::ChangeHandler,
    handler::{Client, DirectHandler, Responded, StreamHandler},
    leave, member, no_quorum, orphans,
    read::{Query, ReadHandler, list},
    shutdown,
    sink::Sink,
    worker,
};

impl ReadHandler for calls::ListNodes {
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
    fn query(self, _: &Context<'_>) -> Query<Self::Response> {
        Query::from_survey(move |view| {
            let name = &self.node;
            let node = member::find(&view.seen.ledger, name)?;
            let unknown = || no_quorum(format!("the placer does not know the node {name} yet"));
            view.survey.node(view.core, view.seen, node, view.may_read).ok_or_else(unknown)
        })
    }
}

impl ChangeHandler for calls::Label {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        member::label(cx, &self.node, self.labels.clone()).await
    }
}

impl ChangeHandler for calls::Drain {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        member::drain(cx, &self.node, self.on, self.leaves, self.deadline_ms).await
    }
}

impl ChangeHandler for calls::RemoveNode {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        member::remove(cx, &self.node, self.leaves, self.force).await
    }
}

impl DirectHandler for calls::PruneNode {
    async fn respond(self, cx: &Context<'_>, _: Client<'_>) -> Responded<Self> {
        Ok(orphans::prune(cx.services, self.node.as_deref()).await?)
    }
}

impl ChangeHandler for calls::ChangeWorker {
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        worker::change(cx, &self.node, &self.change).await
    }
}

impl StreamHandler<()> for calls::Leave {
    async fn stream(self, cx: &Context<'_>, out: &mut Sink<'_, Self::Response, ()>) -> Answered {
        leave::leave(cx, self.deadline_ms, out).await
    }
}

impl DirectHandler for calls::ShutDownNode {
    async fn respond(self, cx: &Context<'_>, client: Client<'_>) -> Responded<Self> {
        shutdown::shut_down(cx.services, client.out).await
    }
}
