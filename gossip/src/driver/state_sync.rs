//! Push-pull sync: two members compare their member lists and exchange them if they differ.

use std::time::Duration;

use crate::membership::StateSync;
use surprise::Surprise;
use tokio::{sync::mpsc, time::timeout};

use super::{MemberState, NodeId, Peer, Stream, StreamKind, Transport};

/// The timeout for a whole sync. The next sync picks another member.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// The channel that receives other nodes' member lists.
pub(super) type Seen = mpsc::Sender<(NodeId, Vec<MemberState>)>;

/// This node's member list when the sync began.
pub(super) struct LocalState {
    pub(super) digest: String,
    pub(super) members: Vec<MemberState>,
}

/// Initiates a state sync with the member `with`.
pub(super) async fn ask(transport: Transport, with: Peer, local: LocalState, seen: Seen) {
    let talk = async {
        let mut stream = transport.open(with, StreamKind::StateSync).await.ok()?;
        stream.write(&StateSync::Compare { digest: local.digest }).await.ok()?;
        if let StateSync::Members { members } = stream.read().await.ok()?? {
            seen.send((with.id, members)).await.ok()?;
            stream.write(&StateSync::Members { members: local.members }).await.ok()?;
        }
        stream.finish().await;
        Some(())
    };
    // The next sync makes up for one that fails or times out.
    let _ = timeout(SYNC_TIMEOUT, talk).await;
}

pub(super) async fn answer(from: NodeId, mut stream: Stream, local: LocalState, seen: Seen) {
    let talk = async {
        let StateSync::Compare { digest } = stream.read().await.ok()?? else {
            static UNEXPECTED: Surprise = Surprise::new(|text| tracing::warn!("{text}"));
            UNEXPECTED
                .warn(format_args!("node {from} began a sync of the members with an unexpected message"));
            return None;
        };
        if digest == local.digest {
            stream.write(&StateSync::Same).await.ok()?;
        } else {
            stream.write(&StateSync::Members { members: local.members }).await.ok()?;
            if let StateSync::Members { members } = stream.read().await.ok()?? {
                seen.send((from, members)).await.ok()?;
            }
        }
        stream.finish().await;
        Some(())
    };
    // The next sync makes up for one that fails or times out.
    let _ = timeout(SYNC_TIMEOUT, talk).await;
}
