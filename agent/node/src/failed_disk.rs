//! Notices that the data directory's disk has failed, even if nothing writes to it (PROTOCOL failed-disk).

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use agent_core::event::Event;
use agent_member::{
    cell::Cell,
    dir::failure::{Depth, probe},
    handles::node_handle::NodeHandle,
};
use host::ticks::tick;
use tokio::task::spawn_blocking;

use crate::discovery::dns;

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// One in this many probes flushes, so that an idle node causes little I/O.
const PROBES_PER_FLUSH: u32 = 30;
/// This many flushes in a row must succeed, so that a disk with occasional errors does not get tasks again.
const PROBES_UNTIL_REPAIRED: u32 = 10;

/// Tells the node and its ledger once the disk has failed, and then calls `request_self_check`. Returns when the disk works
/// again. The agent must then restart, because its files lack all that has happened meanwhile.
pub async fn watch(data: PathBuf, node: NodeHandle, cell: Cell, request_self_check: impl Fn()) {
    let error = wait_for_failure(&data).await;
    tracing::error!("the disk of {} has failed, so this node gives up its tasks: {error}", data.display());
    node.tell(Event::DiskFailed(error.to_string()));
    request_self_check();
    cell.ledger.give_up_disk().await;
    let dir = data.clone();
    if let Ok(Err(error)) = spawn_blocking(move || dns::move_to_memory(&dir)).await {
        tracing::warn!("cannot keep the DNS zone in memory, so it will not change any more: {error}");
    }
    wait_for_repair(&data).await;
}

async fn wait_for_failure(data: &Path) -> io::Error {
    loop {
        for round in 1..=PROBES_PER_FLUSH {
            let depth = if round == PROBES_PER_FLUSH { Depth::Flush } else { Depth::Open };
            if let Some(error) = probe_once(data, depth).await {
                return error;
            }
            tick(PROBE_INTERVAL).await;
        }
    }
}

async fn wait_for_repair(data: &Path) {
    let mut passed = 0;
    while passed < PROBES_UNTIL_REPAIRED {
        tick(PROBE_INTERVAL).await;
        passed = if probe_once(data, Depth::Flush).await.is_some() { 0 } else { passed + 1 };
    }
}

async fn probe_once(data: &Path, depth: Depth) -> Option<io::Error> {
    let data = data.to_owned();
    spawn_blocking(move || probe(&data, depth)).await.ok()?
}
