//! Removes the copies that have expired or were ended. The ledger has all the state, so any placer can continue.

use std::time::Duration;

use agent_control::{errors::no_quorum, volumes::LocalVolumes};
use agent_images::Images;
use api::calls;
use host::clock;
use ledger::{
    Command, ROOT,
    stacks::{CopyState, CopyStep, StackKey},
};
use model::{
    error::{ErrorCode, Refusal},
    ids::Principal,
    volume::VolumeKey,
};
use tokio::time::sleep;
use wire::peer_request::VolumeSelector;

use crate::{
    jobs::sources::release::full_name,
    request::context::Common,
    storage::{on_behalf, volumes::removal::Removal},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs on every node, and acts while that node is the placer.
pub(crate) async fn run(common: &Common, local_volumes: &LocalVolumes, images: &Images) {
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
            if let Err(why) = finish(common, local_volumes, images, &stack).await {
                tracing::debug!("the copy {stack} is not removed yet: {}", why.message);
            }
        }
    }
}

/// Deletes the volumes of a copy and the images of a preview, and then its record.
async fn finish(
    common: &Common,
    local_volumes: &LocalVolumes,
    images: &Images,
    stack: &StackKey,
) -> Result<(), Refusal> {
    let keys = common.cell.state().volumes_of_copy(stack);
    let mut result = Ok(());
    for key in &keys {
        result = result.and(delete_volumes(common, local_volumes, key).await);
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

async fn delete_volumes(
    common: &Common,
    local_volumes: &LocalVolumes,
    key: &VolumeKey,
) -> Result<(), Refusal> {
    let call = calls::RemoveVolumes {
        job: full_name(&key.job),
        index: key.index,
        name: None,
        on: None,
        dry_run: false,
    };
    let cx = on_behalf(common, &Principal(ROOT.into()), call.into())?;
    let of = VolumeSelector { job: key.job.clone(), index: key.index, name: None };
    match Removal::find(&cx, local_volumes, of, None).await {
        Ok(removal) => removal.carry_out().await.map(drop),
        // A node that is gone matters only if the ledger records the volumes there, and then the copy stays.
        Err(why) if matches!(why.code, ErrorCode::NotFound | ErrorCode::Unreachable) => Ok(()),
        Err(why) => Err(why),
    }
}
