//! Records a copy that was set aside as a mirror of its own (PROTOCOL mirror-divergence).

use std::io;

use agent_member::journal::of_job;
use api::EventRecord;
use ledger::{MirrorChange, MirrorStep};

use super::{Conversion, Stage};

impl Conversion {
    pub(super) async fn record_diverged_copy(&self) -> io::Result<()> {
        let id = self.copy.id();
        let node = self.mirrors.cell.me();
        let change = self.blocking(move |it| {
            let dir = it.mirrors.copy_dir(id);
            Ok(MirrorChange::SetAside { node, bytes: dir.bytes()?, epoch: dir.stored()?.epoch })
        });
        let step = MirrorStep { key: self.key.clone(), id, change: change.await? };
        self.mirrors.propose(step).await?;
        self.wait_until_recorded().await?;
        self.blocking(|it| it.set_stage(Stage::Mirrored)).await?;
        if let Some((aside, _)) = self.mirrors.cell.state().volumes.mirror(id) {
            let text =
                format!("this node's copy has writes that the primary lacks, so it is kept as {aside}");
            let event = of_job("volume_set_aside", &self.key.job, text);
            self.mirrors.journal.add(EventRecord { index: Some(self.key.index), ..event });
        }
        Ok(())
    }
}
