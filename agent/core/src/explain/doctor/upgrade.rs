//! Findings about upgrades of the agents.

use ledger::UpgradeState;
use model::fix::{Action, CellVerb};

use super::{CellFacts, Problem, ProblemKind, note};

/// Reports an unfinished upgrade: all responding nodes support a higher level than the ledger uses.
pub(super) fn unfinished(facts: &CellFacts) -> Option<Problem> {
    let known = facts.examined.values().map(|node| node.ledger_level).min()?;
    let text = format!("the ledger has level {}, and the nodes know {known}", facts.ledger_level);
    let means =
        "a downgrade is still possible; features of the new version that change the ledger are refused";
    let hint = "wait: the level rises a day after the last node was upgraded; or rule out a downgrade now: covey cell upgrade --finish";
    let finding = note(ProblemKind::UpgradeUnfinished, Vec::new(), text, means, hint);
    // A node without a copy of the ledger has no roster.
    (known > facts.ledger_level && !facts.roster.is_empty()).then_some(finding)
}

pub(super) fn failed(facts: &CellFacts) -> Option<Problem> {
    let upgrade = facts.ledger.upgrade.as_ref().filter(|upgrade| upgrade.state == UpgradeState::Failed)?;
    let why = upgrade.reason.as_ref().map(ToString::to_string).unwrap_or_default();
    let text = format!("the upgrade to covey {} has failed: {why}", upgrade.release.version);
    let means = "nodes that were already upgraded run the new version, and the others run the old one";
    let hint = "read the agent's log on that node; then upgrade again, or cancel: covey cell upgrade --abort";
    let problem = note(ProblemKind::UpgradeFailed, Vec::new(), text, means, hint);
    let abort = Action::covey(["cell", "upgrade", "--abort"]);
    Some(problem.with_fix(abort, "cancels the upgrade").with_fix(CellVerb::Doctor, hint))
}
