//! The images in which covey runs other programs for its users.

use model::error::Refusal;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::settings::Settings;

const DEFAULT_BUILD_IMAGE: &str = "quay.io/buildah/stable:v1.46.1";
const DEFAULT_GIT_IMAGE: &str = "docker.io/alpine/git:v2.54.0";

/// In the ledger, `None` means the default. In a command, `None` means no change, and an empty string restores the
/// default.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ImageSettings {
    /// An image with buildah and a shell.
    pub build_image: Option<String>,
    /// An image with git and ssh.
    pub git_image: Option<String>,
}

impl ImageSettings {
    pub(super) fn change(&mut self, new: &ImageSettings) -> Result<(), Refusal> {
        set("build-image", &mut self.build_image, new.build_image.as_deref())?;
        set("git-image", &mut self.git_image, new.git_image.as_deref())
    }
}

fn set(name: &str, setting: &mut Option<String>, new: Option<&str>) -> Result<(), Refusal> {
    match new {
        None => {}
        Some("") => *setting = None,
        Some(image) if image.bytes().all(|byte| byte.is_ascii_graphic()) => *setting = Some(image.into()),
        Some(_) => return Err(Refusal::invalid(format!("{name} must be the name of an image"))),
    }
    Ok(())
}

impl Settings {
    /// The image in which builds run.
    pub fn build_image(&self) -> &str {
        self.images.build_image.as_deref().unwrap_or(DEFAULT_BUILD_IMAGE)
    }

    /// The image in which a stack's follower runs.
    pub fn git_image(&self) -> &str {
        self.images.git_image.as_deref().unwrap_or(DEFAULT_GIT_IMAGE)
    }
}
