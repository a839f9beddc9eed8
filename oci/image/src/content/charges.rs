//! Records which tenant pays for a blob or an unpacked layer. Whoever brings content to this node pays until it
//! is deleted. Content that an admin has brought has no record.

use std::{collections::BTreeMap, fs, os::unix::fs::symlink, path::PathBuf, sync::Arc};

use sys::os::if_found;

use super::{Error, Store, image::chain_ids, list_dir};
use crate::{
    accounts::{Accounts, INODE_BYTES, Payer, Reservation},
    digest::Digest,
};

pub(super) type Charges = BTreeMap<Content, Arc<Reservation>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Content {
    Blob(Digest),
    Layer(Digest),
}

impl Content {
    fn file_name(&self) -> String {
        match self {
            Content::Blob(digest) => format!("blob-{}", digest.hex()),
            Content::Layer(digest) => format!("layer-{}", digest.hex()),
        }
    }

    fn from_file_name(name: &str) -> Option<Content> {
        match name.split_once('-')? {
            ("blob", hex) => Digest::from_hex(hex).map(Content::Blob),
            ("layer", hex) => Digest::from_hex(hex).map(Content::Layer),
            _ => None,
        }
    }
}

impl Store {
    /// The space that each tenant's images use.
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Charges `payer` for a blob, unless it is paid for already. The caller must have pinned the blob.
    pub fn charge_blob(&self, payer: &Payer, digest: &Digest, size: u64) -> Result<(), Error> {
        let content = Content::Blob(*digest);
        // The blob and its record each take an inode.
        let bytes = size.max(INODE_BYTES).saturating_add(INODE_BYTES);
        if self.state.lock().charges.get(&content).is_some_and(|paid| paid.bytes() >= bytes) {
            return Ok(());
        }
        let reservation = self.accounts.reserve(payer);
        reservation.grow(bytes)?;
        self.record_charge(content, Arc::new(reservation))
    }

    /// Whether `owner` pays for a blob.
    pub fn is_paid_by(&self, owner: &str, blob: &Digest) -> bool {
        self.state.lock().charges.get(&Content::Blob(*blob)).is_some_and(|paid| paid.owner() == owner)
    }

    /// Ends all charges for the content of an image. Does nothing if the image is not on this node.
    pub fn refund(&self, image: &Digest) -> Result<(), Error> {
        let Ok((manifest, config, _)) = self.documents(image) else { return Ok(()) };
        let blobs = manifest.blobs().map(|blob| blob.digest).chain([*image]).map(Content::Blob);
        let layers = chain_ids(&config.rootfs.diff_ids).into_iter().map(Content::Layer);
        for content in blobs.chain(layers) {
            let path = self.charges_dir().join(content.file_name());
            if_found(fs::remove_file(&path)).map_err(Error::io("remove the charge", &path))?;
            self.state.lock().charges.remove(&content);
        }
        Ok(())
    }

    /// Keeps a reservation for as long as its content exists or is pinned.
    pub(super) fn record_charge(&self, content: Content, paid: Arc<Reservation>) -> Result<(), Error> {
        let path = self.charges_dir().join(content.file_name());
        let temp = self.temp();
        // Unlike a file, a link cannot lose its text in a crash.
        symlink(format!("{} {}", paid.bytes(), paid.owner()), temp.path())
            .and_then(|()| fs::create_dir_all(self.charges_dir()))
            .and_then(|()| fs::rename(temp.path(), &path))
            .map_err(Error::io("record the owner in", &path))?;
        self.state.lock().charges.insert(content, paid);
        Ok(())
    }

    /// Refunds the content that was deleted, or has never arrived.
    pub(super) fn release_charges(&self) {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let pins = &state.pins;
        state.charges.retain(|content, _| {
            let exists = match content {
                Content::Blob(digest) => {
                    pins.contains_key(digest)
                        || self.blob_path(digest).exists()
                        || self.partial().join(digest.hex()).exists()
                }
                Content::Layer(digest) => pins.contains_key(digest) || self.layer_path(digest).exists(),
            };
            if !exists {
                // A record that stays is released again when the store is opened.
                let _ = fs::remove_file(self.charges_dir().join(content.file_name()));
            }
            exists
        });
    }

    pub(super) fn load_charges(&self) -> Result<(), Error> {
        if !self.charges_dir().exists() {
            return Ok(());
        }
        let read = |path: PathBuf| {
            let content = Content::from_file_name(path.file_name()?.to_str()?)?;
            let text = fs::read_link(&path).ok()?;
            let (bytes, owner) = text.to_str()?.split_once(' ')?;
            let paid = self.accounts.reserve(&Payer { owner: owner.into(), limit_bytes: u64::MAX });
            paid.grow(bytes.parse().ok()?).ok()?;
            Some((content, Arc::new(paid)))
        };
        let charges: Charges = list_dir(&self.charges_dir())?.into_iter().filter_map(read).collect();
        self.state.lock().charges = charges;
        self.release_charges();
        Ok(())
    }

    fn charges_dir(&self) -> PathBuf {
        self.root.join("charges")
    }
}
