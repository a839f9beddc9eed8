//! Reads the mount table while other tests change it.

use std::{env, fs, path::Path};

/// The lines of a process's `mountinfo`, without the mounts in temporary directories other than `own_dir`.
///
/// Other tests mount pools and small disks there at any time. A private mount namespace would not hide them: it starts
/// with copies of those mounts, and loses each copy when its test deletes the mount point.
pub(crate) fn without_other_tests(process: &str, own_dir: &Path) -> Vec<String> {
    let temp_dir = env::temp_dir().canonicalize().unwrap();
    let own_dir = own_dir.canonicalize().unwrap();
    let mounts = fs::read_to_string(format!("/proc/{process}/mountinfo")).unwrap();
    let kept = mounts.lines().filter(|line| {
        let point = Path::new(line.split(' ').nth(4).unwrap());
        point.starts_with(&own_dir) || !point.starts_with(&temp_dir)
    });
    kept.map(str::to_owned).collect()
}
