//! The step of a start that waits for mirrored volumes, and converts volumes whose `copies` has changed.

use std::{
    io::{self, ErrorKind},
    sync::LazyLock,
    time::Duration,
};

use agent_core::{
    event::{RunEvent, StartRun},
    mirrors::{LocalCopies, StartStep, has_unknown_copy, next_start_step},
};
use host::{lanes::PerKey, own_thread::in_own_thread};
use model::{job::container::Container, mirror::MirrorId, volume::VolumeKey};
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    time::sleep,
};

use super::{
    prepare::{Failure, lasting, transient},
    watch::Watched,
};
use crate::storage::mirrors::Stage;

/// How often a waiting start looks for changes that send no signal.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Keeps two starts from converting the same volumes.
static TURNS: LazyLock<PerKey<Mutex<()>>> = LazyLock::new(PerKey::default);

impl Watched {
    /// Returns once the run's volumes are available in the form that its job asks for.
    pub(super) async fn have_volumes(&self, start: &StartRun) -> Result<(), Failure> {
        let container = &start.spec.container;
        if container.kept_volumes().next().is_none() {
            return Ok(());
        }
        let key = &container.volume_key(&start.spec.job, start.run.key.index);
        let containers = &self.containers;
        let cell = &containers.cell;
        let mut applied = cell.ledger.applied_index();
        let mut registry = containers.storage.volumes.watch_mirrored();
        let mut shown = String::new();
        loop {
            if has_unknown_copy(&cell.state(), cell.me(), &self.local_copies(key)) {
                cell.catch_up().await;
            }
            let name = format!("{} {key}", cell.me());
            let turn = TURNS.get(&name, Default::default).lock_owned().await;
            let local = self.local_copies(key);
            let step =
                next_start_step(&cell.state(), cell.me(), key, container, &local, cell.placer().is_some());
            match step {
                StartStep::Start => return Ok(()),
                StartStep::ToMirrored { bytes } => self.mirror_volumes(key, container, bytes, turn).await?,
                StartStep::ToPlain(id) => self.unmirror_volumes(key, id, turn).await?,
                StartStep::Wait { what, copy } => {
                    drop(turn);
                    let problem = copy.and_then(|id| containers.mirrors.problem(id));
                    let cause = problem.map(|problem| format!(": {problem}")).unwrap_or_default();
                    let phase = format!("waiting for {what}{cause}");
                    if phase != shown {
                        shown.clone_from(&phase);
                        self.tell(RunEvent::Phase(phase));
                    }
                    tokio::select! {
                        Ok(()) = applied.changed() => {}
                        Ok(()) = registry.changed() => {}
                        () = sleep(RECHECK_INTERVAL) => {}
                    }
                }
            }
        }
    }

    fn local_copies(&self, key: &VolumeKey) -> LocalCopies {
        let mut notes = self.containers.mirrors.notes();
        notes.retain(|_, note| note.key == *key);
        LocalCopies {
            ids: notes.keys().copied().collect(),
            converting: notes.iter().find(|(_, note)| note.stage != Stage::Mirrored).map(|(id, _)| *id),
            registered: self.containers.storage.volumes.mirrored(key),
        }
    }

    async fn mirror_volumes(
        &self,
        key: &VolumeKey,
        container: &Container,
        bytes: u64,
        turn: OwnedMutexGuard<()>,
    ) -> Result<(), Failure> {
        self.check_plain_volumes(key.clone(), container.clone()).await?;
        self.tell(RunEvent::Phase("creating the disk image for its mirrored volumes".into()));
        let mirrors = self.containers.mirrors.clone();
        let key = key.clone();
        let converted = detached(turn, async move { mirrors.convert_to_mirrored(key, bytes).await });
        converted.await.map_err(|error| {
            let why = format!("cannot mirror its volumes: {error}");
            if error.kind() == ErrorKind::FileTooLarge { lasting(why) } else { transient(why) }
        })
    }

    /// Keeps a missing volume from becoming an empty mirror.
    async fn check_plain_volumes(&self, key: VolumeKey, container: Container) -> Result<(), Failure> {
        let volumes = self.containers.storage.volumes.clone();
        let cell = self.containers.cell.clone();
        let checked = in_own_thread(move || -> Result<(), Failure> {
            let _pool = volumes.hold_pool(&key.job.owner).map_err(transient)?;
            volumes.check_start(&cell.state(), cell.me(), &key, &container).map_err(transient)
        });
        checked.await.map_err(transient)?
    }

    async fn unmirror_volumes(
        &self,
        key: &VolumeKey,
        id: MirrorId,
        turn: OwnedMutexGuard<()>,
    ) -> Result<(), Failure> {
        self.tell(RunEvent::Phase("copying its volumes out of their mirrored disk image".into()));
        let mirrors = self.containers.mirrors.clone();
        let key = key.clone();
        let converted = detached(turn, async move { mirrors.convert_to_plain(key, id).await });
        converted
            .await
            .map_err(|error| transient(format!("cannot convert its volumes to a single copy: {error}")))
    }
}

/// Runs a conversion to its end, even if the start is cancelled.
async fn detached(
    turn: OwnedMutexGuard<()>,
    conversion: impl Future<Output = io::Result<()>> + Send + 'static,
) -> io::Result<()> {
    let task = tokio::spawn(async move {
        let _turn = turn;
        conversion.await
    });
    task.await?
}
