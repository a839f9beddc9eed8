//! Serves reads from a survey of the cell.

use agent_control::{
    errors::no_quorum,
    survey::{Surveyor, add_last_lines, fresh, reports::cell_view},
};
use agent_core::{
    explain::{documents::Seen, summary::Survey},
    place::PlacerCore,
};
use model::{error::Refusal, ids::Principal};

use super::{
    encoded::Encoded,
    read::{SurveyPart, SurveyView},
};

/// Serves a read as the placer. Returns `None` if this node is not the placer.
pub(crate) async fn serve_as_placer(
    surveyor: &Surveyor,
    part: SurveyPart<Encoded>,
    reader: Principal,
) -> Option<Result<Encoded, Refusal>> {
    let survey = fresh(surveyor).await?;
    let seen = cell_view(&surveyor.cell, surveyor.cell.state(), false);
    let read =
        move |core: &PlacerCore| core.activation().map(|_| answer(&survey, core, &seen, &part, &reader));
    surveyor.placer.read(read).await?
}

/// Serves a read from a core that was built from the nodes' snapshots.
pub(crate) async fn without_placer(
    surveyor: &Surveyor,
    part: &SurveyPart<Encoded>,
    reader: &Principal,
    core: PlacerCore,
    seen: Seen,
) -> Result<Encoded, Refusal> {
    let survey = Survey::new(&core, seen.clone());
    let mut survey = survey.ok_or_else(|| no_quorum("no node has reported its state".into()))?;
    add_last_lines(surveyor, &mut survey, None).await;
    answer(&survey, &core, &seen, part, reader)
}

fn answer(
    survey: &Survey,
    core: &PlacerCore,
    seen: &Seen,
    part: &SurveyPart<Encoded>,
    reader: &Principal,
) -> Result<Encoded, Refusal> {
    let ledger = &*seen.ledger;
    let may_read = &|owner: &str| ledger.may_read(reader, owner);
    part(&SurveyView { survey, core, seen, may_read })
}
