//! Deletes and restores the volumes of the open operations. The ledger has all the state, so any placer can continue.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use agent_control::{
    backups::{Backups, restoring},
    errors::no_quorum,
};
use ledger::{
    Command, ROOT,
    operations::{DataStep, Operation, OperationId, OperationStep, Verdict},
};
use model::{
    error::{ErrorCode, Refusal},
    ids::Principal,
    job::builder::CACHE_VOLUME,
    volume::VolumeKey,
};
use serde_json::json;
use tokio::{
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep, timeout},
};
use tracing::{Instrument, info_span};
use wire::peer_request::VolumeSelector;

use crate::{request::context::Common, storage::volumes::removal::delete_on_behalf};

/// How often a node with open operations checks whether it is the placer.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const STUCK_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How long an obstacle that may pass by itself is not reported as trouble.
const PATIENCE: Duration = Duration::from_secs(60);

/// Runs on every node, and acts while that node is the placer.
pub(crate) async fn run(common: Common, backups: Arc<Backups>) {
    let cell = &common.cell;
    let mut tasks = JoinSet::new();
    let mut driven = BTreeMap::<OperationId, AbortHandle>::new();
    loop {
        let open = || cell.state().open_operations().map(|(id, _)| id).collect::<Vec<OperationId>>();
        let known = open();
        if !cell.has_quorum() {
            tasks.abort_all();
            driven.clear();
        } else {
            driven.retain(|_, task| !task.is_finished());
            for &id in &known {
                let driver = Driver { common: common.clone(), backups: backups.clone(), id };
                driven
                    .entry(id)
                    .or_insert_with(|| tasks.spawn(driver.run().instrument(info_span!("operation", id))));
            }
        }
        while tasks.try_join_next().is_some() {}
        let patience = if known.is_empty() { Duration::MAX } else { CHECK_INTERVAL };
        let _ = timeout(patience, cell.wait_until(|| open() != known)).await;
    }
}

struct Driver {
    common: Common,
    backups: Arc<Backups>,
    id: OperationId,
}

impl Driver {
    fn operation(&self) -> Option<Arc<Operation>> {
        self.common.cell.state().operations.get(&self.id).cloned()
    }

    /// Logs each step of the operation, and does those that concern data.
    async fn run(self) {
        let cell = &self.common.cell;
        let mut since = Instant::now();
        while let Some(operation) = self.operation() {
            if !operation.state.is_open() {
                return tracing::info!(state = ?operation.state, trouble = operation.trouble, "it has ended");
            }
            tracing::info!("{}", cell.state().describe_operation(&operation));
            let Some(step) = operation.next_data_step() else {
                cell.wait_until(|| self.operation().as_ref() != Some(&operation)).await;
                since = Instant::now();
                continue;
            };
            let has_ended = || self.operation().is_none_or(|it| !it.state.is_open());
            // Dropping the work cancels it on its node.
            tokio::select! {
                is_complete = Box::pin(self.try_step(&operation, step, since)) => if is_complete {
                    since = Instant::now();
                },
                () = cell.wait_until(has_ended) => {}
            }
        }
    }

    /// Makes one attempt, and records its outcome. After a failure, it waits before it returns false.
    async fn try_step(&self, operation: &Operation, step: DataStep, since: Instant) -> bool {
        let mut after = operation.steps;
        let outcome = async {
            let done = match step {
                DataStep::Delete { key, names } => {
                    self.delete(operation, &key, names.map(Vec::from_iter)).await?
                }
                DataStep::Fill(fill) => {
                    self.commit(after, OperationStep::Attempt).await?;
                    after += 1;
                    let by = operation.by.clone().unwrap_or(Principal(ROOT.into()));
                    let copied = restoring::carry_out(&self.backups, &by, &fill).await?;
                    OperationStep::Completed { results: vec![json!(copied)] }
                }
            };
            self.commit(after, done).await
        };
        let Err(why) = outcome.await else { return true };
        tracing::warn!("{why}");
        let is_harmless = match Verdict::of(&why.code, operation) {
            Verdict::MayPass if since.elapsed() < PATIENCE => {
                sleep(RETRY_INTERVAL).await;
                return false;
            }
            verdict => verdict == Verdict::Harmless,
        };
        let failed = OperationStep::Failed { why: why.with_inline_hint().message, is_harmless };
        let is_recorded = self.commit(after, failed).await.is_ok();
        sleep(if is_recorded { STUCK_RETRY_INTERVAL } else { RETRY_INTERVAL }).await;
        false
    }

    async fn commit(&self, after: u32, step: OperationStep) -> Result<(), Refusal> {
        match self.common.cell.commit(Command::StepOperation { id: self.id, after, step }, no_quorum).await? {
            true => Ok(()),
            false => Err(no_quorum("another placer has continued the operation".into())),
        }
    }

    /// Deletes the volumes with these names, or else all volumes of the task.
    async fn delete(
        &self,
        operation: &Operation,
        key: &VolumeKey,
        names: Option<Vec<String>>,
    ) -> Result<OperationStep, Refusal> {
        let ledger = self.common.cell.state();
        // The user's rights were checked at the beginning. A task may have lost its identity by this very removal.
        let by =
            operation.by.clone().filter(|by| ledger.role(by).is_some()).unwrap_or(Principal(ROOT.into()));
        let is_cache =
            ledger.volumes.get(key).is_some_and(|record| record.copy.names.iter().eq([CACHE_VOLUME]));
        let mut results = Vec::new();
        for name in names.map_or(vec![None], |names| names.into_iter().map(Some).collect()) {
            let of = VolumeSelector { job: key.job.clone(), index: key.index, name };
            match delete_on_behalf(&self.common, &self.backups, &by, of).await {
                Ok(removed) => results.extend(removed.map(|removed| json!(removed))),
                // A build cache on an absent node must not keep the stack's data from being deleted.
                Err(why) if why.code == ErrorCode::Unreachable && is_cache => {}
                Err(why) => return Err(why),
            }
        }
        Ok(OperationStep::Completed { results })
    }
}
