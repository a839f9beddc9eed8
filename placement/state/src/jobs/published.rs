//! A published port belongs to one job of the cell (PROTOCOL 181).

use alloc::{
    collections::BTreeMap,
    format,
    string::{String, ToString},
    vec::Vec,
};

use model::{
    error::Refusal,
    ids::JobKey,
    job::{document::items, stack::Published},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Ledger, Rejection};

/// Limited because each published port needs a socket and packet rules on every node.
const MAX_PUBLISHED_IN_CELL: usize = 1_000;
/// Prevents one owner from using up the cell's published ports.
const MAX_PUBLISHED_OF_OWNER: usize = 250;

impl Ledger {
    /// Rejects a submission that publishes another job's port, unless that job is stopped. A finished job
    /// keeps its ports, because it can be restarted.
    pub(crate) fn check_published(&self, jobs: &[(&JobKey, &Value)]) -> Result<(), Rejection> {
        let jobs: BTreeMap<&JobKey, &Value> = jobs.iter().copied().collect();
        if jobs.values().all(|document| document.get("publish").or(document.get("domain")).is_none()) {
            return Ok(());
        }
        let mut taken = BTreeMap::new();
        for (job, record) in
            self.jobs.iter().filter(|(job, record)| !record.stopped && !jobs.contains_key(job))
        {
            taken.extend(published(&record.document).iter().map(|port| (port.key(), job)));
        }
        let has_domain = jobs.values().any(|document| crate::jobs::record::has_routes(document));
        for (&job, document) in &jobs {
            for port in published(document) {
                if let Some(other) = taken.insert(port.key(), job).filter(|other| *other != job) {
                    return Err(PortReason::Taken {
                        job: job.clone(),
                        port: port.to_string(),
                        other: other.clone(),
                    }
                    .into());
                }
            }
        }
        if let Some((port, job)) =
            [80, 443].into_iter().find_map(|port| Some((port, taken.get(&(port, false))?)))
            && (has_domain || self.index().with_domain.keys().any(|job| !jobs.contains_key(job)))
        {
            return Err(PortReason::NeededByProxy { job: (*job).clone(), port }.into());
        }
        let mut of_owners = BTreeMap::<&str, usize>::new();
        taken.values().for_each(|job| *of_owners.entry(&job.owner).or_default() += 1);
        let fits = |job: &&JobKey| of_owners.get(&*job.owner).is_none_or(|n| *n <= MAX_PUBLISHED_OF_OWNER);
        match taken.len() <= MAX_PUBLISHED_IN_CELL && jobs.keys().all(fits) {
            true => Ok(()),
            false => Err(PortReason::TooMany.into()),
        }
    }
}

/// Reads the published ports directly from the document, because parsing every job would be too slow.
fn published(document: &Value) -> Vec<Published> {
    items(document, "publish").filter_map(|text| text.as_str()?.parse().ok()).collect()
}

/// Why the ledger rejects a published port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PortReason {
    Taken { job: JobKey, port: String, other: JobKey },
    NeededByProxy { job: JobKey, port: u16 },
    TooMany,
}

impl PortReason {
    pub(crate) fn refusal(&self) -> Refusal {
        match self {
            Self::Taken { job, port, other } => {
                let message = format_args!("job {job} cannot publish the port {port}: job {other} has it");
                let hint = format!("use another port, or stop the other job: covey stop {other}");
                Refusal::conflict(message, &hint)
            }
            Self::NeededByProxy { job, port } => {
                let message =
                    format_args!("job {job} publishes the port {port}, which the domain proxy needs");
                Refusal::conflict(message, "give that job a `domain` instead, or publish another port")
            }
            Self::TooMany => Refusal::invalid(format_args!(
                "a cell can have at most {MAX_PUBLISHED_IN_CELL} published ports, and an owner {MAX_PUBLISHED_OF_OWNER}"
            )),
        }
    }
}
