//! Keeps the complete files of unfinished pushes, so that a client can resume.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use host::sync::locked;
use oci_image::{accounts::Reservation, digest::Digest, layout::UploadedFile};

/// How long a file is kept after its arrival.
pub(crate) const RESUME_TIMEOUT: Duration = Duration::from_secs(3600);
/// The maximum number of kept files for each sender. A resumed push must send further files again.
const MAX_FILES: usize = 2_000;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Sender {
    pub(super) owner: String,
    /// Distinguishes the owner from a removed user of the same name.
    pub(super) since_ms: u64,
}

/// A file that counts against its sender's limit until it is dropped.
pub(super) struct ReceivedFile {
    pub(super) file: UploadedFile,
    arrived: Instant,
    _reservation: Option<Reservation>,
}

impl ReceivedFile {
    pub(super) fn new(file: UploadedFile, reservation: Option<Reservation>) -> Self {
        ReceivedFile { file, arrived: Instant::now(), _reservation: reservation }
    }
}

type Files = BTreeMap<Digest, Arc<ReceivedFile>>;

/// The files of all senders. A removed file is deleted as soon as no running push uses it.
#[derive(Default)]
pub(crate) struct ReceivedFiles(Mutex<BTreeMap<Sender, Files>>);

impl ReceivedFiles {
    pub(super) fn of(&self, sender: &Sender) -> Files {
        locked(&self.0).get(sender).cloned().unwrap_or_default()
    }

    pub(super) fn insert(&self, sender: &Sender, digest: Digest, file: Arc<ReceivedFile>) {
        let mut all = locked(&self.0);
        let files = all.entry(sender.clone()).or_default();
        if files.len() < MAX_FILES {
            files.insert(digest, file);
        }
    }

    pub(super) fn remove(&self, sender: &Sender, is_selected: impl Fn(&Digest) -> bool) {
        if let Some(files) = locked(&self.0).get_mut(sender) {
            files.retain(|digest, _| !is_selected(digest));
        }
    }

    pub(crate) fn expire(&self, max_age: Duration) {
        locked(&self.0).retain(|_, files| {
            files.retain(|_, file| file.arrived.elapsed() < max_age);
            !files.is_empty()
        });
    }
}
