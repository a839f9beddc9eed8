//! Reads that are served from a survey of the cell (`agent_core::explain::summary`). The placer caches the latest
//! survey for all readers and refreshes it only when a reader finds it stale, so no work is done without
//! readers.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use agent_core::{explain::summary::Survey, place::PlacerCore};
use host::clock;
use model::{error::Refusal, ids::Principal};
use tokio::{sync::Mutex, task::JoinSet};
use wire::peer_request::{PeerRequest, PeerResponse};

use super::{
    Services,
    encoded::Encoded,
    gather::view_of,
    log,
    read::{Seen, SurveyPart, SurveyView},
};

/// The timeout for fetching a task's last log line from another node. If it expires, the problem is shown
/// without the line.
const LAST_LINE_TIMEOUT: Duration = Duration::from_millis(300);

/// The latest survey that this node made as the placer. The lock is held during a refresh, so that readers
/// wait for the new survey.
#[derive(Default)]
pub(crate) struct LastSurvey(Mutex<Option<Arc<Survey>>>);

/// Serves a read as the placer. Returns `None` if this node is not the placer.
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

/// Returns the cached survey, refreshing it first if it is stale. Returns `None` if this node is not the
/// placer.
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
            survey.set_scan_duration(begun.elapsed());
            Some(survey)
        };
        let mut survey = services.placer.read(timed).await??;
        add_last_lines(services, &mut survey, last.as_deref()).await;
        *last = Some(Arc::new(survey));
    }
    last.clone()
}

/// Serves a read from a core that was built from the nodes' snapshots.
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

/// Fetches the last log line of each failed run, unless the previous survey, `before`, already has it.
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
