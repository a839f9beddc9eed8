//! Tells the user where the cell limits what `copies = 2` can promise. This runs on the placer.

use std::sync::Arc;

use agent_core::explain::mirrors::warnings::{Candidate, Topology, warnings};
use api::JobDocument;
use model::{ids::NodeId, job::Job};
use placement::view::{NodeStatus, NodeView};

use crate::request::context::Context;

pub(super) async fn mirror_notes(cx: &Context<'_>, documents: &[JobDocument]) -> Vec<String> {
    let mut notes = Vec::new();
    for document in documents {
        let Ok(job) = document.job() else { continue };
        let is_mirrored = job.templates().any(|task| task.container.mirror_bytes().is_some());
        if is_mirrored && let Some(topology) = topology(cx, job.clone()).await {
            notes.extend(warnings(&job, &topology));
        }
    }
    notes
}

async fn topology(cx: &Context<'_>, job: Arc<Job>) -> Option<Topology> {
    let fitting = cx.placer.read(move |core| {
        let (_, view) = core.view().filter(|(_, view)| !view.gathering)?;
        Some(view.nodes.iter().filter(|(_, node)| fits(&job, node)).map(|(id, _)| *id).collect::<Vec<_>>())
    });
    let fitting = fitting.await??;
    let ledger = cx.ledger();
    let candidate = |node: NodeId| Candidate {
        name: ledger.member_name(node),
        round_trip_us: if node == cx.cell.me() { Some(0) } else { cx.cell.round_trip_us(node) },
    };
    Some(Topology {
        full_nodes: ledger.roster.keys().filter(|node| !ledger.is_worker(**node)).count(),
        candidates: fitting.into_iter().map(candidate).collect(),
    })
}

fn fits(job: &Job, node: &NodeView) -> bool {
    node.status != NodeStatus::Gone && node.mirror_obstacle().is_none() && job.allows(|key| node.label(key))
}
