//! Cleans up the directories that a killed `covey dev` has left behind.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
};

use agent_member::{
    dir::{THROW_AWAY, lock, read_json},
    identity::Identity,
};
use oci::container;

use super::remove_network;

/// The name prefix of the temporary directories. Each contains the data directory as `data`.
pub const DEV_PREFIX: &str = "covey-dev-";

/// Deletes the leftover directories in `temp`. A directory whose containers may still be running is kept,
/// because `covey node prune` must stop them first.
///
/// Returns a note for each directory that is kept.
pub fn clean_up(temp: &Path) -> Vec<String> {
    let mut notes = Vec::new();
    for entry in fs::read_dir(temp).into_iter().flatten().flatten() {
        let data = entry.path().join("data");
        if !entry.file_name().to_string_lossy().starts_with(DEV_PREFIX) || !is_left(&data) {
            continue;
        }
        if fs::read_dir(data.join("bundles")).is_ok_and(|mut runs| runs.next().is_some()) {
            let dir = data.display();
            notes.push(format!(
                "a killed `covey dev` has left containers and {dir}: `covey node prune` removes both"
            ));
        } else if let Err(error) = remove_rules(&data).and_then(|()| delete(&data)) {
            notes.push(format!(
                "cannot delete {}, which a killed `covey dev` has left: {error}",
                data.display()
            ));
        }
    }
    notes
}

/// Removes the packet rules of the node, which exist while it has jobs with ports.
fn remove_rules(data: &Path) -> io::Result<()> {
    match read_json::<Identity>(&data.join(agent_member::dir::IDENTITY), "an identity") {
        Ok(Some(identity)) => remove_network(identity.node),
        Ok(None) | Err(_) => Ok(()),
    }
}

/// Whether `data` is the data directory of a `covey dev` that is no longer running.
pub(super) fn is_left(data: &Path) -> bool {
    // Distrust directories that other users can write to, because they could have replaced the contents.
    let ours = |dir: &Path| {
        fs::symlink_metadata(dir).is_ok_and(|found| {
            found.is_dir()
                && found.uid() == nix::unistd::geteuid().as_raw()
                && found.permissions().mode() & 0o022 == 0
        })
    };
    data.parent().is_some_and(ours) && ours(data) && data.join(THROW_AWAY).exists() && lock(data).is_ok()
}

/// Deletes the data directory and the temporary directory around it. No container may run in it.
pub(super) fn delete(data: &Path) -> io::Result<()> {
    crate::storage::mirrors::abort_all(data)?;
    oci::storage::sized_dir::unmount_images_below(&data.join("volumes"))?;
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    if mounts.contains(&format!(" {}/", data.display())) {
        return Err(io::Error::other("a file system is mounted in it"));
    }
    container::delete_tree(data)?;
    data.parent().map_or(Ok(()), fs::remove_dir)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use agent_member::dir::DataDir;

    #[test]
    fn only_directories_that_no_agent_uses_are_deleted() {
        let temp = tempfile::tempdir().unwrap();
        let make = |name: &str| {
            let data = temp.path().join(name).join("data");
            let held = DataDir::open(&data).unwrap();
            fs::write(data.join(THROW_AWAY), "").unwrap();
            held
        };
        let _running = make("covey-dev-a");
        drop(make("covey-dev-b"));
        drop(make("covey-dev-c"));
        fs::create_dir_all(temp.path().join("covey-dev-c/data/bundles/1.7.0-1.2.3-0")).unwrap();
        drop(make("mine"));
        let notes = clean_up(temp.path());
        assert!(notes.len() == 1 && notes[0].contains("covey-dev-c/data"), "{notes:?}");
        let mut left: Vec<_> = fs::read_dir(temp.path()).unwrap().map(|e| e.unwrap().file_name()).collect();
        left.sort();
        assert_eq!(left, ["covey-dev-a", "covey-dev-c", "mine"]);
    }
}
