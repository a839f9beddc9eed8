//! The placer's work after a recovery: it handles reports from nodes that have given way.

use ledger::{CellGeneration, Command, RecoveryStep};
use model::{error::Refusal, ids::NodeId};
use placement::view::NodeStatus;
use wire::recovery::ReportPart;

use super::Recovery;
use crate::errors::no_quorum;

/// Commits a part of a node's report.
pub(super) async fn take_report(
    recovery: &Recovery,
    from: NodeId,
    generation: CellGeneration,
    part: ReportPart,
) -> Result<(), Refusal> {
    let is_live =
        recovery.placer.read(move |core| Some(core.view()?.1.nodes.get(&from)?.status == NodeStatus::Live));
    // Until the placer knows the node's tasks, it may start a second copy of one (PROTOCOL unheard-nodes).
    let is_live = is_live.await.flatten() == Some(true);
    let ledger = recovery.cell.state();
    if !is_live || ledger.cell_generation() != generation {
        return Err(no_quorum("the node has no session with this placer".into()));
    }
    let command = match part {
        // The node keeps its changes, and writes them to a file once it has been upgraded.
        ReportPart::Held(_) => {
            return Err(Refusal::conflict("the placer no longer holds changes", "upgrade this node"));
        }
        ReportPart::Succeeded(done) => Command::Complete { done },
        ReportPart::End if !ledger.unheard().contains(&from) => return Ok(()),
        ReportPart::End => Command::Recovery(RecoveryStep::Returned(from)),
    };
    drop(ledger);
    recovery.cell.commit(command, no_quorum).await.map(drop)
}
