//! Resolves a name at its registry: to a manifest, or to an index and its manifest for each architecture.

use std::collections::{BTreeMap, BTreeSet};

use oci_image::{
    digest::Digest,
    manifest::{self, Selected, Variants, select},
    processor::ARCHITECTURES,
    reference::Reference,
};
use tokio::time::timeout;

use super::{Proxy, Registries, RegistryError};

/// The maximum nesting depth of image indexes.
const MAX_INDEX_DEPTH: usize = 4;

/// What a name stands for.
pub(crate) enum Resolved {
    /// A single manifest, whose architecture is recorded only in its config.
    Manifest(Digest),
    Index(Variants),
}

fn unusable(reference: &Reference, why: impl ToString) -> RegistryError {
    RegistryError::UnusableImage { image: reference.to_string(), why: why.to_string() }
}

impl Registries {
    /// Resolves a reference at its registry. If the result is an index, it must have a variant for one of the
    /// `wanted` architectures.
    ///
    /// Unless `trusts_index` is set, the registry must also deliver the manifests that an index lists. Otherwise a
    /// user's registry could list the digest of another user's image, which the nodes would then supply.
    pub(crate) async fn resolve(
        &self,
        reference: &Reference,
        wanted: &[&str],
        trusts_index: bool,
        proxy: Option<&Proxy>,
    ) -> Result<Resolved, RegistryError> {
        // Limit the total time, because `covey run` is waiting and this may involve several mirrors and
        // indexes.
        let response_timeout = self.0.settings.response_timeout * 5 / 4;
        timeout(response_timeout, self.resolve_variants(reference, wanted, trusts_index, proxy))
            .await
            .unwrap_or_else(|_| {
                Err(RegistryError::Timeout { registry: self.registry_host(reference), response_timeout })
            })
    }

    async fn resolve_variants(
        &self,
        reference: &Reference,
        wanted: &[&str],
        trusts_index: bool,
        proxy: Option<&Proxy>,
    ) -> Result<Resolved, RegistryError> {
        let document = self.manifest(reference, proxy).await?;
        let mut manifests = BTreeMap::new();
        let mut missing = Vec::new();
        for architecture in ARCHITECTURES {
            match self.manifest_for(reference, &document, architecture, proxy).await? {
                Ok(digest) => drop(manifests.insert(architecture.to_owned(), digest)),
                Err(why) => missing.extend(wanted.contains(&architecture).then_some(why)),
            }
        }
        if let Some(why) = missing.first().filter(|_| missing.len() == wanted.len()) {
            return Err(unusable(reference, why));
        }
        if !trusts_index {
            let mut listed: BTreeSet<Digest> = manifests.values().copied().collect();
            listed.remove(&Digest::of(&document));
            for digest in listed {
                self.manifest(&reference.with_digest(digest), proxy).await?;
            }
        }
        // The document is a manifest, or an index that does not tell architectures apart.
        let is_for_all = |one: &Digest| ARCHITECTURES.iter().all(|name| manifests.get(*name) == Some(one));
        Ok(match manifests.values().copied().find(is_for_all) {
            Some(digest) => Resolved::Manifest(digest),
            None => Resolved::Index(Variants { index: Digest::of(&document), manifests }),
        })
    }

    /// The manifest for an architecture, or why the image has none.
    async fn manifest_for(
        &self,
        reference: &Reference,
        document: &[u8],
        architecture: &str,
        proxy: Option<&Proxy>,
    ) -> Result<Result<Digest, manifest::Error>, RegistryError> {
        let mut selected = select(document, architecture);
        for _ in 0..=MAX_INDEX_DEPTH {
            match selected {
                Ok(Selected::Manifest(digest)) => return Ok(Ok(digest)),
                Ok(Selected::Index(digest)) => {
                    selected =
                        select(&self.manifest(&reference.with_digest(digest), proxy).await?, architecture);
                }
                Err(why) => return Ok(Err(why)),
            }
        }
        Err(unusable(reference, "its image indexes are nested too deeply"))
    }
}
