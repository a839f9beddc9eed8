//! Versions of covey. Major versions do not work together.

/// The major version of this build.
pub const MAJOR: u32 = match u32::from_str_radix(env!("CARGO_PKG_VERSION_MAJOR"), 10) {
    Ok(major) => major,
    Err(_) => panic!("the major version is not a number"),
};

/// The first number of a version such as `2.0.0-dev`. Returns `None` if the text does not begin with a number.
fn major(version: &str) -> Option<u32> {
    version.split('.').next()?.parse().ok()
}

/// Whether a version belongs to an earlier major version than this build. Ledger levels cannot tell that, because they start
/// again at 1 with each major version.
pub fn is_earlier_major(version: &str) -> bool {
    major(version).is_some_and(|major| major < MAJOR)
}

/// Compares versions by their numbers. One with a suffix, such as `-rc1`, comes before the one without.
pub fn is_older(version: &str, than: &str) -> bool {
    fn key(version: &str) -> (Vec<u64>, bool, &str) {
        let (numbers, suffix) = version.split_once('-').unwrap_or((version, ""));
        (numbers.split('.').map(|part| part.parse().unwrap_or(0)).collect(), suffix.is_empty(), suffix)
    }
    key(version) < key(than)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pre_release_belongs_to_its_major_version() {
        assert!(is_earlier_major("0.1.0") && is_earlier_major("1.0.0") && is_earlier_major("1.12.3-rc1"));
        assert!(!is_earlier_major("2.0.0-dev") && !is_earlier_major("10.0.0") && !is_earlier_major(""));
    }
}
