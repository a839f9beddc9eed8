//! Alerts: `evaluate` fires and resolves them, and `deliver` sends them. No event or error contains a
//! receiver's URL.

mod deliver;
mod evaluate;
pub(crate) mod proxy_limits;

use std::sync::Arc;

use agent_member::{
    cell::Cell, handles::placer_handle::PlacerHandle, identity::IdentityHandle, journal::Journal,
};
use agent_node::observe::metrics::{load::LoadSampler, task_metrics::Scraper};
use model::error::Refusal;
use wire::peer_request::monitoring::{MonitoringRequest, MonitoringResponse};

use self::evaluate::HandOver;
use crate::survey::Surveyor;

pub(crate) use self::evaluate::run;

/// What this node needs to evaluate alert rules and deliver alerts.
pub struct Alerts {
    pub(crate) cell: Cell,
    pub(crate) journal: Journal,
    pub(crate) identity: IdentityHandle,
    pub(crate) placer: PlacerHandle,
    pub(crate) surveyor: Arc<Surveyor>,
    pub(crate) scraper: Arc<Scraper>,
    pub(crate) loads: Arc<LoadSampler>,
    pub(crate) hand_over: HandOver,
}

/// Handles a monitoring request from another node.
pub async fn answer(alerts: &Alerts, request: MonitoringRequest) -> Result<MonitoringResponse, Refusal> {
    Ok(match request {
        MonitoringRequest::Metrics { task, select } => {
            MonitoringResponse::Metrics(Box::new(alerts.scraper.of_task(task, select).await))
        }
        MonitoringRequest::Figures => MonitoringResponse::Figures(alerts.scraper.figures()),
        MonitoringRequest::Load(query) => MonitoringResponse::Load(alerts.loads.measure(query).await),
        MonitoringRequest::TakeAlerts(firing) => {
            alerts.hand_over.take(firing)?;
            MonitoringResponse::Taken
        }
        MonitoringRequest::Traffic { job } => {
            MonitoringResponse::Traffic(alerts.scraper.proxy.of_node(&alerts.cell, &job))
        }
        MonitoringRequest::AccessLog { job, query } => {
            MonitoringResponse::AccessLog(alerts.scraper.proxy.page(&job, query))
        }
    })
}
