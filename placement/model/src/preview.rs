//! Which branches get a preview, and under which names (docs/following.md).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::util::text::hex;

/// How many previews a stack can have.
pub const MAX_PREVIEWS: usize = 10;
/// Separates `NAME` and `LABEL` in the further hosts of a preview. No label contains it.
pub(crate) const HOST_SEPARATOR: &str = "--";
/// Leaves room for `NAME--` in a DNS label.
const MAX_LABEL: usize = 40;
/// Tells a user who wants to get rid of a preview how to do that.
pub const REMOVAL_HINT: &str = "to remove the preview and its volumes, delete its branch in the repository";
/// Leaves room for `-covey-follow` in the name of a job.
const MAX_STACK_NAME: usize = 50;
const HASH_DIGITS: usize = 6;
/// Follows the name of a stack in the name under which the variables of its previews are stored.
const VARIABLES_LABEL: &str = "previews";

/// What makes a copy of a stack a preview.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Preview {
    pub branch: String,
    /// `LABEL.DOMAIN`.
    pub host: String,
}

impl Preview {
    /// Whether a domain name is `LABEL.DOMAIN` or `NAME--LABEL.DOMAIN`.
    pub fn has_host(&self, name: &str) -> bool {
        let further = name.split_once(HOST_SEPARATOR);
        name == self.host || further.is_some_and(|(first, rest)| rest == self.host && !first.contains('.'))
    }
}

/// Returns the name of the stack whose variables the previews of `stack` use.
pub fn variables_stack(stack: &str) -> String {
    format!("{stack}-{VARIABLES_LABEL}")
}

/// Whether a secret belongs to the preview `stack`, which may read no others.
pub fn is_own_secret(stack: &str, secret: &str) -> bool {
    secret.strip_prefix(stack).is_some_and(|rest| rest.starts_with('.'))
}

/// Whether a branch matches a pattern, in which `*` stands for any characters, including `/`.
pub fn matches(pattern: &str, branch: &str) -> bool {
    let Some((first, others)) = pattern.split_once('*') else { return pattern == branch };
    let (middle, last) = others.rsplit_once('*').unwrap_or(("", others));
    let between = branch.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
    let Some(between) = between else { return false };
    middle.split('*').try_fold(between, |rest, part| Some(rest.split_once(part)?.1)).is_some()
}

/// The DNS labels that the preview of a branch can get.
#[derive(Debug, PartialEq, Eq)]
pub struct Labels {
    /// The branch with `-` for `/`, if that is a valid label.
    pub plain: Option<String>,
    /// A label that ends with a hash of the branch, unless the stack's name leaves no room for one.
    pub hashed: Option<String>,
}

impl Labels {
    /// Returns the labels for a branch of the repository that `stack` follows.
    pub fn new(stack: &str, branch: &str) -> Labels {
        let room = MAX_STACK_NAME.saturating_sub(stack.len() + 1).min(MAX_LABEL);
        let words = branch.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
        let text = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
        let is_reserved = text.starts_with("covey") || text.ends_with(VARIABLES_LABEL);
        let is_plain = text == branch.replace('/', "-") && (1..=room).contains(&text.len()) && !is_reserved;
        let hashed = room.checked_sub(HASH_DIGITS + 1).map(|kept| {
            let start = text[..kept.min(text.len())].trim_end_matches('-');
            let hash = hex(&Sha256::digest(branch)[..HASH_DIGITS / 2]);
            format!("{start}-{hash}").trim_start_matches('-').to_owned()
        });
        Labels { plain: is_plain.then_some(text), hashed }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::job::name::is_label;

    #[test]
    fn a_star_stands_for_any_characters() {
        for (pattern, branch) in [("feature/*", "feature/a/b"), ("*", "x"), ("a*b*c", "abbc"), ("x", "x")] {
            assert!(matches(pattern, branch), "{pattern} {branch}");
        }
        for (pattern, branch) in [("feature/*", "my/feature/a"), ("a*a", "a"), ("a*b*c", "ac"), ("x", "xy")] {
            assert!(!matches(pattern, branch), "{pattern} {branch}");
        }
    }

    #[test]
    fn a_lossy_label_has_a_hash() {
        assert_eq!(Labels::new("shop", "feature/login-2").plain.unwrap(), "feature-login-2");
        let long = "x".repeat(200);
        let mut seen = std::collections::BTreeSet::new();
        for branch in ["feature/Login", "feature/login_", "feature/-login", "ü", "previews", long.as_str()] {
            let labels = Labels::new("shop", branch);
            assert_eq!(labels.plain, None);
            let label = labels.hashed.unwrap();
            assert!(is_label(&format!("shop-{label}-covey-follow")) && !label.contains(HOST_SEPARATOR));
            assert!(seen.insert(label));
        }
        assert_eq!(Labels::new(&long, "a"), Labels { plain: None, hashed: None });
    }
}
