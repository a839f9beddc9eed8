//! Builds a disk image from plain volumes, and records it in the ledger.

use std::io::{self, ErrorKind};

use agent_member::cell::session::random_nonce;
use ledger::{MirrorChange, MirrorStep};
use model::{mirror::MirrorId, obstacle::format_amount, resources::DISK, volume::VolumeKey};
use oci::storage::sized_dir::mirrored;
use wire::mirrors::MirrorResponse;

use super::{Conversion, Mirrors, Stage, check_room, used_by};

impl Mirrors {
    /// Puts the volumes of an index, if it has any, into a new mirror of `bytes`. The ledger must name this node for them.
    ///
    /// # Errors
    /// Fails with `FileTooLarge` if the files do not fit. No failure loses files.
    pub(crate) async fn convert_to_mirrored(&self, key: VolumeKey, bytes: u64) -> io::Result<()> {
        let copy = self.lock(MirrorId(random_nonce())).await;
        let conversion = Conversion { mirrors: self.clone(), copy, key };
        let built =
            conversion.blocking(move |it| it.build(bytes).or_else(|error| it.copy.delete().and(Err(error))));
        built.await?;
        conversion.record_mirror().await
    }
}

impl Conversion {
    fn build(&self, bytes: u64) -> io::Result<()> {
        let volumes = &self.mirrors.volumes;
        // Most failures happen here, before any task is stopped.
        self.allocate(bytes)?;
        volumes.claim_for_plain(&self.key)?;
        volumes.register_mirror(&self.key, self.copy.id());
        volumes.wait_for_plain_starts(&self.key)?;
        let _alone = self.evict_users()?;
        let paths = volumes.paths_to_convert(&self.key)?;
        let dir = self.mirrors.copy_dir(self.copy.id());
        mirrored::format(&dir.image(), &paths)?;
        dir.mark_consistent()?;
        self.set_stage(Stage::Built)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        let mirrors = &self.mirrors;
        let id = self.copy.id();
        let owner = &self.key.job.owner;
        if let Some(obstacle) = mirrors.obstacle() {
            return Err(io::Error::other(obstacle));
        }
        check_fits(used_by(&mirrors.volumes.paths_to_convert(&self.key)?), bytes)?;
        self.set_stage(Stage::Building)?;
        mirrors.volumes.charge_mirror(id, owner, bytes, mirrors.cell.state().node_ceilings(owner))?;
        check_room(&mirrors.dir(id), bytes)?;
        mirrors.copy_dir(id).allocate(bytes)
    }

    /// Returns the reason if the ledger rejects the mirror for good.
    async fn propose_creation(&self, bytes: u64) -> io::Result<Option<String>> {
        let cell = &self.mirrors.cell;
        loop {
            let as_of = cell.state().applied;
            let change = MirrorChange::Create { node: cell.me(), bytes, as_of };
            let step = MirrorStep { key: self.key.clone(), id: self.copy.id(), change };
            let response = self.mirrors.propose(step).await?;
            let MirrorResponse::Rejected(why) = response else { return Ok(None) };
            // The request may merely have crossed an update of the record.
            self.mirrors.await_current_ledger().await?;
            if cell.state().volumes.get(&self.key).is_none_or(|record| record.revision <= as_of) {
                return Ok(Some(why));
            }
        }
    }

    /// Proposes the mirror. Then deletes the plain files if the ledger has it, or the disk image if the ledger rejects it.
    pub(super) async fn record_mirror(&self) -> io::Result<()> {
        let id = self.copy.id();
        if !self.is_recorded() {
            let bytes = self.blocking(move |it| it.mirrors.copy_dir(id).image().metadata()).await?.len();
            if let Some(why) = self.propose_creation(bytes).await? {
                self.blocking(|it| it.copy.delete()).await?;
                return Err(io::Error::other(why));
            }
            self.wait_until_recorded().await?;
        }
        self.blocking(|it| {
            it.mirrors.volumes.delete_converted(&it.key)?;
            it.set_stage(Stage::Mirrored)
        })
        .await
    }
}

/// Checks that files of `used` bytes leave room for the file system's own data.
fn check_fits(used: u64, bytes: u64) -> io::Result<()> {
    let needed = oci::storage::sized_dir::bytes_to_hold(used).next_multiple_of(1 << 20);
    if used == 0 || needed <= bytes {
        return Ok(());
    }
    let why = format!(
        "their files need a size of {}, but the volumes have {} in total; raise `size`",
        format_amount(DISK, needed),
        format_amount(DISK, bytes)
    );
    Err(io::Error::new(ErrorKind::FileTooLarge, why))
}
