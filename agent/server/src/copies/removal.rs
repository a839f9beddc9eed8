//! Removes the copies that have expired or were ended. The ledger has all the state, so any placer can continue.

use std::time::Duration;

use agent_control::{backups::Backups, errors::no_quorum};
use agent_images::Images;
use host::clock;
use ledger::{
    Command, ROOT,
    stacks::{CopyState, CopyStep, StackKey},
};
use model::{error::Refusal, ids::Principal};
use tokio::time::sleep;
use wire::peer_request::VolumeSelector;

use crate::{request::context::Common, storage::volumes::removal::delete_on_behalf};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs on every node, and acts while that node is the placer.
pub(crate) async fn run(common: &Common, backups: &Backups, images: &Images) {
    let cell = &common.cell;
    loop {
        cell.wait_until(|| cell.state().stacks.values().any(|stack| stack.copy.is_some())).await;
        sleep(CHECK_INTERVAL).await;
        if !cell.has_quorum() {
            continue;
        }
        let now_ms = clock::now().wall_ms;
        let mut expired = Vec::new();
        let mut ended = Vec::new();
        for (key, stack) in &cell.state().stacks {
            match &stack.copy {
                Some(copy) if copy.has_expired(now_ms) => expired.push(key.clone()),
                Some(copy) if copy.state == CopyState::Removing => ended.push(key.clone()),
                _ => {}
            }
        }
        for stack in expired {
            // The next round tries again.
            let _ = cell.propose(Command::Copy { stack, step: CopyStep::Expire }).await;
        }
        for stack in ended {
            if let Err(why) = finish(common, backups, images, &stack).await {
                tracing::debug!("the copy {stack} is not removed yet: {}", why.message);
            }
        }
    }
}

/// Deletes the volumes of a copy and the images of a preview, and then its record.
async fn finish(
    common: &Common,
    backups: &Backups,
    images: &Images,
    stack: &StackKey,
) -> Result<(), Refusal> {
    let keys = common.cell.state().volumes_of_copy(stack);
    let mut result = Ok(());
    for key in &keys {
        let of = VolumeSelector { job: key.job.clone(), index: key.index, name: None };
        result = result.and(delete_on_behalf(common, backups, &Principal(ROOT.into()), of).await.map(drop));
    }
    result?;
    let ledger = common.cell.state();
    // Without this check, each round would write an entry while a record remains.
    if keys.iter().all(|key| ledger.volumes.get(key).is_none()) {
        // A built image is named after its job. Like `covey image rm`, this spares a name that another job uses.
        let preview = ledger.stack_copy(stack).filter(|copy| copy.preview.is_some());
        for job in preview.map(|copy| copy.jobs.clone()).unwrap_or_default() {
            if let Err(why) = Box::pin(images.remove_own(&job, &stack.owner)).await {
                tracing::debug!("the image {job} of the preview {stack} is not removed: {}", why.message);
            }
        }
        common.cell.commit(Command::Copy { stack: stack.clone(), step: CopyStep::Forget }, no_quorum).await?;
    }
    Ok(())
}
