//! Resolves a name at its registry: to a manifest, or to an index and its manifest for each architecture.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::FutureExt;
use oci_image::{
    digest::Digest,
    manifest::{self, Selected, Variants, select},
    processor::ARCHITECTURES,
    reference::Reference,
};
use tokio::time::timeout;

use super::{DOCKER_HUB, Registries, RegistryError};
use crate::Images;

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

impl Images {
    /// Resolves a reference at its registry. If the result is an index, it must have a variant for one of the
    /// `wanted` architectures.
    pub(crate) async fn registry_resolve(
        &self,
        reference: &Reference,
        wanted: &[&str],
    ) -> Result<Resolved, RegistryError> {
        let registries = &self.inner.registries;
        let registry = registries.registry_host(reference);
        // Docker Hub accepts an index only together with its manifests, and counts each request for one.
        let trusts_index = self.owner.is_none() || registry == DOCKER_HUB;
        // Limit the total time, because `covey run` is waiting and this may involve several mirrors and
        // indexes.
        let response_timeout = registries.response_timeout() * 5 / 4;
        timeout(response_timeout, registries.resolve_variants(reference, wanted, trusts_index).boxed())
            .await
            .unwrap_or(Err(RegistryError::Timeout { registry, response_timeout }))
    }
}

impl Registries {
    /// Unless `trusts_index` is set, the registry must also deliver the manifests that an index lists. Otherwise a
    /// user's registry could list the digest of another user's image, which the nodes would then supply.
    async fn resolve_variants(
        &self,
        reference: &Reference,
        wanted: &[&str],
        trusts_index: bool,
    ) -> Result<Resolved, RegistryError> {
        let document = self.manifest(reference).await?;
        let mut manifests = BTreeMap::new();
        let mut missing = Vec::new();
        for architecture in ARCHITECTURES {
            match self.manifest_for(reference, &document, architecture).await? {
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
                self.manifest(&reference.with_digest(digest)).await?;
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
    ) -> Result<Result<Digest, manifest::Error>, RegistryError> {
        let mut selected = select(document, architecture);
        for _ in 0..=MAX_INDEX_DEPTH {
            match selected {
                Ok(Selected::Manifest(digest)) => return Ok(Ok(digest)),
                Ok(Selected::Index(digest)) => {
                    selected = select(&self.manifest(&reference.with_digest(digest)).await?, architecture);
                }
                Err(why) => return Ok(Err(why)),
            }
        }
        Err(unusable(reference, "its image indexes are nested too deeply"))
    }
}
