//! Reads that are answered from a survey of the cell (`agent_core::summary`). The placer keeps the last survey for all readers, and
//! makes a new one only when a reader finds it too old: without readers, nothing runs.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use agent_core::{place::PlacerCore, summary::Survey};
use host::clock;
use placement::{ids::Principal, ledger::Refusal};
use tokio::{sync::Mutex, task::JoinSet};
use wire::peer_request::{PeerRequest, PeerResponse};

use super::{
    Services,
    encoded::Encoded,
    gather::view_of,
    log,
    read::{Seen, SurveyPart, SurveyView},
};

/// Timeout for the last line of a task on another node. A problem is shown without a line that comes later.
const LAST_LINE_TIMEOUT: Duration = Duration::from_millis(300);

/// The last survey of this node as the placer. Locked while the next one is made, so that readers wait for it.
#[derive(Default)]
pub(crate) struct LastSurvey(Mutex<Option<Arc<Survey>>>);

/// The placer's answer. None: this node is not the placer.
pub(super) async fn as_placer(
    services: &Services,
    part: SurveyPart<Encoded>,
    reader: Principal,
) -> Option<Result<Encoded, Refusal>> {
    let survey = fresh(services).await?;
    let seen = view_of(services, services.cell.state(), false);
    let read =
        move |core: &PlacerCore| core.activation().map(|_| answer(&survey, core, &seen, &part, &reader));
    services.placer.read(read).await?
}

/// The last survey, or a new one if that is too old. None: this node is not the placer.
pub(super) async fn fresh(services: &Services) -> Option<Arc<Survey>> {
    let mut last = services.survey.0.lock().await;
    let is_fresh = match last.clone() {
        Some(survey) => services.placer.read(move |core| survey.is_fresh(core, clock::now())).await?,
        None => false,
    };
    if !is_fresh {
        let seen = view_of(services, services.cell.state(), false);
        let timed = move |core: &PlacerCore| {
            let begun = Instant::now();
            let mut survey = Survey::new(core, seen)?;
            survey.took(begun.elapsed());
            Some(survey)
        };
        let mut survey = services.placer.read(timed).await??;
        add_last_lines(services, &mut survey, last.as_deref()).await;
        *last = Some(Arc::new(survey));
    }
    last.clone()
}

/// The answer from a core that was made of the nodes' snapshots.
pub(super) async fn without_placer(
    services: &Services,
    part: &SurveyPart<Encoded>,
    reader: &Principal,
    core: PlacerCore,
    seen: Seen,
) -> Result<Encoded, Refusal> {
    let survey = Survey::new(&core, seen.clone());
    let mut survey = survey.ok_or_else(|| super::no_quorum("no node has reported its state".into()))?;
    add_last_lines(services, &mut survey, None).await;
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

/// Asks the nodes for the last lines of the failed runs that the survey `before` does not have.
async fn add_last_lines(services: &Services, survey: &mut Survey, before: Option<&Survey>) {
    let mut asked = JoinSet::new();
    for failed in survey.failed_runs() {
        let task = failed.run.key;
        let peers = services.cell.peers.clone();
        if let Some(line) = before.and_then(|before| before.last_lines.get(&failed)) {
            survey.last_lines.insert(failed, line.clone());
        } else if failed.node == services.cell.me() {
            survey.last_lines.extend(log::last_line(services, task).await.map(|line| (failed, line)));
        } else if peers.is_alive(failed.node) {
            let request = PeerRequest::LastLine { task };
            asked.spawn(
                async move { (failed, peers.ask_within(failed.node, &request, LAST_LINE_TIMEOUT).await) },
            );
        }
    }
    while let Some(answer) = asked.join_next().await {
        if let Ok((failed, Ok(PeerResponse::LastLine { text }))) = answer {
            survey.last_lines.insert(failed, text);
        }
    }
}
