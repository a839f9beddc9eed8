//! Recognizes the images in which `covey up` uploads local files. The `compose` crate chooses their names:
//! `files.invalid/JOB/TARGET`, or `files.invalid/JOB/exact/TARGET` for a folder with its owners and modes.

const REGISTRY: &str = "files.invalid/";
/// The part of a name that marks a folder with its owners and modes.
pub const EXACT: &str = "/exact/";

/// Returns the name without any prefix, such as that of a user, if the image holds uploaded files.
pub fn upload_name(name: &str) -> Option<&str> {
    name.get(name.to_ascii_lowercase().find(REGISTRY)?..)
}

/// Whether the image holds a folder with its owners and modes.
pub fn is_exact(name: &str) -> bool {
    upload_name(name).is_some_and(|name| name.contains(EXACT))
}

/// Whether the image only fills a new volume. Nothing needs such an image afterwards.
pub fn is_seed(name: &str) -> bool {
    let target = upload_name(name).and_then(|name| name.rsplit_once('/'));
    target.is_some_and(|(_, target)| target.starts_with("covey-fill-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upload_is_recognized_behind_a_prefix() {
        let name = "files.invalid/shop-db/exact/covey-fill-dir-data:latest";
        assert_eq!(upload_name(&format!("ann.user.invalid/{name}")), Some(name));
        assert!(is_exact(name) && is_seed(name));
        assert!(is_seed("files.invalid/shop-db/covey-fill-dir-data") && !is_seed("ghcr.io/covey-fill-a"));
        assert!(!is_seed("files.invalid/shop-db/exact/conf") && !is_exact("ghcr.io/exact/app"));
    }
}
