//! Platforms of images: which variant fits an architecture.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Platform {
    pub(crate) architecture: String,
    pub(crate) os: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) variant: Option<String>,
}

/// How well a platform fits an architecture; `None` if not at all.
pub(crate) fn match_score(platform: &Platform, architecture: &str) -> Option<u32> {
    if platform.os != "linux" || platform.architecture != architecture {
        return None;
    }
    // Other variants may need a newer processor.
    Some(match platform.variant.as_deref() {
        None | Some("" | "v1" | "v8") => 2,
        Some(_) => 1,
    })
}

/// The best match for an architecture; the first among equal ones.
pub(crate) fn best_match<'a, T>(candidates: &'a [(Platform, T)], architecture: &str) -> Option<&'a T> {
    let fits =
        candidates.iter().filter_map(|(platform, it)| Some((match_score(platform, architecture)?, it)));
    fits.rev().max_by_key(|(fit, _)| *fit).map(|(_, it)| it)
}

/// A list of platforms for messages. Entries for `unknown` are not images but attestations.
pub(crate) fn describe_all<'a>(platforms: impl Iterator<Item = &'a Platform>) -> String {
    let real = platforms.filter(|platform| platform.os != "unknown");
    let shown: std::collections::BTreeSet<String> = real.map(shown).collect();
    match shown.is_empty() {
        true => "none at all".into(),
        false => shown.into_iter().collect::<Vec<_>>().join(", "),
    }
}

/// This machine's platform, for messages.
#[cfg(feature = "store")]
pub(crate) fn this_machine() -> String {
    format!("linux/{}", crate::processor::ARCHITECTURE)
}

fn shown(platform: &Platform) -> String {
    let variant = platform.variant.as_deref().map(|variant| format!("/{variant}")).unwrap_or_default();
    format!("{}/{}{variant}", platform.os, platform.architecture)
}
