//! How a job pins an image, and which architectures the image runs on.

pub mod folder;

use std::collections::BTreeMap;

/// The label with a node's architecture.
pub const ARCH: &str = "arch";

/// Precedes the names of the images that admins have pushed or built.
pub const ADMIN_PREFIX: &str = "admins.invalid/";

/// A processor architecture for which covey is built.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::EnumString, strum::IntoStaticStr)]
pub enum Architecture {
    #[strum(to_string = "amd64", serialize = "x86_64")]
    Amd64,
    #[strum(to_string = "arm64", serialize = "aarch64")]
    Arm64,
}

impl Architecture {
    /// All supported architectures.
    pub const ALL: [Architecture; 2] = [Architecture::Amd64, Architecture::Arm64];

    /// Returns the name used in images, such as `amd64`.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Parses an architecture from the name that images use or the name that the kernel uses.
    pub fn named(name: &str) -> Option<Architecture> {
        name.parse().ok()
    }
}

/// Whether two values of a label mean the same: they are equal, or they are names of one architecture.
pub fn is_same_value(label: &str, a: &str, b: &str) -> bool {
    a == b || label == ARCH && Architecture::named(a).is_some_and(|a| Architecture::named(b) == Some(a))
}

/// The digests that an image name was resolved to, one manifest per architecture, as the ledger stores them:
/// `DIGEST amd64=MANIFEST arm64=MANIFEST` (PROTOCOL image-variants).
///
/// `DIGEST` identifies the image's index, or its manifest if it has no index. A bare digest is shorthand for
/// an amd64 manifest.
#[derive(Debug, Clone, Copy)]
pub struct Pinned<'a>(pub &'a str);

/// Builds the text of a [`Pinned`].
pub fn pin(digest: &str, manifests: impl IntoIterator<Item = (Architecture, String)>) -> String {
    let manifests: BTreeMap<Architecture, String> = manifests.into_iter().collect();
    if manifests.len() == 1 && manifests.get(&Architecture::Amd64).is_some_and(|only| only == digest) {
        return digest.to_string();
    }
    manifests
        .iter()
        .fold(digest.to_string(), |text, (of, manifest)| format!("{text} {}={manifest}", of.name()))
}

impl<'a> Pinned<'a> {
    /// The digest that users see.
    pub fn digest(self) -> &'a str {
        self.0.split_once(' ').map_or(self.0, |(digest, _)| digest)
    }

    /// The digest with only its first twelve hex digits.
    pub fn short_digest(self) -> &'a str {
        let digest = self.digest();
        digest.get(.."sha256:".len() + 12).unwrap_or(digest)
    }

    /// Whether this is a bare digest, without per-architecture manifests.
    pub fn is_plain(self) -> bool {
        !self.0.contains(' ')
    }

    /// The digest of the manifest that runs on an architecture.
    pub fn manifest(self, of: Architecture) -> Option<&'a str> {
        if self.is_plain() {
            return (of == Architecture::Amd64).then_some(self.0);
        }
        self.0.split(' ').find_map(|part| part.strip_prefix(of.name())?.strip_prefix('='))
    }

    /// The variants: the digest of a manifest for each architecture that has one.
    pub fn manifests(self) -> impl Iterator<Item = (Architecture, &'a str)> {
        Architecture::ALL.into_iter().filter_map(move |of| Some((of, self.manifest(of)?)))
    }

    /// The manifest for amd64, or else another one.
    pub fn first_manifest(self) -> &'a str {
        self.manifests().next().map_or(self.digest(), |(_, manifest)| manifest)
    }

    /// Whether the digest refers to an index.
    pub fn is_index(self) -> bool {
        self.digest() != self.first_manifest()
    }

    /// Returns the architecture in a node's `arch` label if the image has no variant for it. Allocs and
    /// simulated jobs have no digest and run on any node.
    pub fn lacks(self, label: Option<&str>) -> Option<Architecture> {
        Architecture::named(label?).filter(|of| self.0.starts_with("sha256:") && self.manifest(*of).is_none())
    }

    /// Whether this image has the same manifest as `other` for every architecture that `other` supports.
    pub fn includes(self, other: Pinned<'_>) -> bool {
        other.manifests().all(|(of, manifest)| self.manifest(of) == Some(manifest))
    }

    /// Whether both are the same image: they have the same variants, or one is a manifest of the other's index.
    pub fn is_same(self, other: Pinned<'_>) -> bool {
        match (self.includes(other), other.includes(self)) {
            (true, true) => true,
            (true, false) => !other.is_index(),
            (false, true) => !self.is_index(),
            (false, false) => false,
        }
    }
}

/// Whether `other` has each image of `images` under the same name (PROTOCOL image-variants).
pub fn has_same_images(other: &BTreeMap<String, String>, images: &BTreeMap<String, String>) -> bool {
    images.iter().all(|(name, one)| other.get(name).is_some_and(|other| Pinned(one).is_same(Pinned(other))))
}

#[cfg(test)]
mod tests {
    use super::{Architecture::*, *};

    #[test]
    fn a_digest_alone_is_a_manifest_for_amd64() {
        assert_eq!(pin("sha256:x", [(Amd64, "sha256:x".into())]), "sha256:x");
        assert_eq!(pin("a", [(Arm64, "a".into())]), "a arm64=a");
        assert_eq!(pin("i", [(Arm64, "a".into()), (Amd64, "x".into())]), "i amd64=x arm64=a");
        let lacks = |text, label| Pinned(text).lacks(Some(label));
        assert_eq!([lacks("sha256:x", "x86_64"), lacks("sha256:x", "aarch64")], [None, Some(Arm64)]);
        assert_eq!(lacks("sha256:a arm64=sha256:a", "x86_64"), Some(Amd64));
        assert_eq!([lacks("sha256:x", "other"), lacks("", "aarch64")], [None, None]);
    }

    #[test]
    fn an_index_is_the_same_image_as_its_manifest() {
        for (other, is_same) in [
            ("x", true),
            ("a arm64=a", true),
            ("j amd64=x arm64=a", true),
            ("y", false),
            ("j amd64=x", false),
            ("j amd64=x arm64=b", false),
        ] {
            let index = Pinned("i amd64=x arm64=a");
            let other = Pinned(other);
            assert_eq!([index.is_same(other), other.is_same(index)], [is_same; 2], "{other:?}");
        }
    }
}
