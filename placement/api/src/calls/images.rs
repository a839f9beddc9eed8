//! Calls about images and registries.

use super::{
    NamedImages,
    declaration::calls,
    route::{Direct, Upload},
};
use crate::{
    Secret,
    access::{Audited, Need, Verb},
    bounds::{Bounded, Checked, MAX_DIGEST, MAX_IMAGE, MAX_PASSWORD, MAX_PATH, MAX_REGISTRY, MAX_USER},
    documents::{
        List,
        images::{ArchiveFile, Image, ImagePorts, ImageRemoved, ImagesPruned, RegistryLogin},
    },
};

calls! {
    /// Calls about images and registries.
    pub enum ImagesCall;

    /// Lists the images of all nodes.
    pub struct ListImages {} -> List<Image> {
        route: Direct,
        verb: Verb::new("image ls", Need::Login, Audited::IfDenied),
        on_removed_node: true,
    }

    /// Resolves a name as a submission would, and shows the ports and volumes that the image declares.
    pub struct InspectImage {
        reference: String [MAX_IMAGE],
    } -> ImagePorts {
        route: Direct,
        verb: ListImages::VERB,
        action: |call, action| action.with(&call.reference),
        images: |call| NamedImages::Used(&call.reference),
    }

    /// Resolves a name at its registry, and fetches the image from other nodes or from the registry.
    pub struct PullImage {
        reference: String [MAX_IMAGE],
    } -> List<Image> {
        route: Direct,
        verb: Verb::new("image pull", Need::Login, Audited::AtEnd).not_for_tasks(),
        action: |call, action| action.with(&call.reference),
        images: |call| NamedImages::Pulled(&call.reference),
    }

    /// Loads an image from the files of the client's archive. The image is private, unless an admin shares it.
    ///
    /// The node acknowledges the call with an empty document, and then responds with `MissingFiles`. The client sends the
    /// content of those files, one after the other.
    pub struct UploadImage {
        name: String [MAX_IMAGE],
        files: Vec<ArchiveFile> [ArchiveFile::MAX_COUNT],
        /// Lets all users run the image. Has no effect unless the caller is an admin.
        #[serde(default)]
        share: bool,
    } -> List<Image> {
        route: Upload,
        verb: Verb::new("image push", Need::Login, Audited::AtEnd).not_for_tasks(),
        action: |call, action| action.with(&call.name),
    }

    /// Loads images from an archive or a directory on the receiving node, which requires root there.
    pub struct LoadImage {
        /// An absolute path.
        path: String [MAX_PATH],
        name: Option<String> [MAX_IMAGE],
    } -> List<Image> {
        route: Direct,
        verb: Verb::new("image load", Need::Local, Audited::AtEnd),
        action: |call, action| action.with(&call.path).each("--name ", &call.name),
    }

    /// Removes an image name from all nodes. Unless the caller is an admin, it must be one of their own.
    pub struct RemoveImage {
        reference: String [MAX_IMAGE],
    } -> ImageRemoved {
        route: Direct,
        verb: Verb::new("image rm", Need::Login, Audited::AtEnd).not_for_tasks(),
        action: |call, action| action.with(&call.reference),
    }

    /// Removes the images that no job uses from all nodes.
    pub struct PruneImages {
        /// How long an image must have been unused.
        unused_ms: u64,
        /// Includes images that were loaded from files, which cannot be pulled again.
        #[serde(default)]
        loaded: bool,
    } -> ImagesPruned {
        route: Direct,
        verb: Verb::new("image prune", Need::Admin, Audited::AtEnd),
        action: |call, action| action.flag("--loaded", call.loaded),
    }

    /// Tests credentials for a registry, and stores them on all nodes.
    pub struct LogInToRegistry {
        registry: String [MAX_REGISTRY],
        user: String [MAX_USER],
        /// The user's password or access token.
        password: Secret [MAX_PASSWORD],
    } -> RegistryLogin {
        route: Direct,
        verb: Verb::new("image login", Need::Admin, Audited::AtEnd),
        action: |call, action| action.with(&call.registry).with(&call.user),
    }

    /// Removes the credentials for a registry.
    pub struct LogOutOfRegistry {
        registry: String [MAX_REGISTRY],
    } -> RegistryLogin {
        route: Direct,
        verb: Verb::new("image logout", Need::Admin, Audited::AtEnd),
        action: |call, action| action.with(&call.registry),
    }
}

impl Bounded for ArchiveFile {
    fn check(&self, _: &str, (): ()) -> Checked {
        let ArchiveFile { path, digest, bytes: _ } = self;
        path.check("path", MAX_PATH)?;
        digest.check("digest", MAX_DIGEST)
    }
}
