//! `/run/covey/NODE.dir` records the data directory of each node that has packet rules on this machine. Like
//! the rules, it does not survive a reboot. A running agent holds a lock on the file.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::{self, File},
    io::{self, Read as _, Write as _},
    os::unix::{
        ffi::{OsStrExt as _, OsStringExt as _},
        fs::MetadataExt as _,
    },
    path::{Path, PathBuf},
};

use agent_member::settings::SOCKET;
use host::private_files;
use model::ids::NodeId;
use sys::os::Context as _;

const EXTENSION: &str = "dir";
/// The kernel's limit for paths.
const MAX_BYTES: u64 = 4096;

/// The record of one agent on this machine.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Recorded {
    pub(super) data: PathBuf,
    /// Whether the agent is running.
    pub(super) runs: bool,
}

/// Returns the directory of the default socket. Agents with another socket use it too, because the records
/// are machine-wide.
fn directory() -> &'static Path {
    Path::new(SOCKET).parent().unwrap_or(Path::new("/run"))
}

fn path(run: &Path, node: NodeId) -> PathBuf {
    run.join(format!("{node}.{EXTENSION}"))
}

/// Records where this agent's data is. The agent counts as running while the file is open.
pub fn write(node: NodeId, data: &Path) -> io::Result<File> {
    fs::create_dir_all(directory()).context(directory().display())?;
    write_in(directory(), node, data).context(path(directory(), node).display())
}

fn write_in(run: &Path, node: NodeId, data: &Path) -> io::Result<File> {
    loop {
        let mut file = private_files::open_file(&path(run, node))?;
        // A shared lock is enough, because two agents with the same data are detected elsewhere.
        file.lock_shared()?;
        // Another agent may have removed the file between the open and the lock.
        if file.metadata()?.nlink() > 0 {
            file.set_len(0)?;
            file.write_all(data.as_os_str().as_bytes())?;
            return Ok(file);
        }
    }
}

/// Removes the record of a node that has nothing left on this machine.
pub fn remove(node: NodeId) {
    // The file may not exist, and a stale record at worst causes a repeated cleanup.
    let _ = fs::remove_file(path(directory(), node));
}

pub(super) fn all() -> BTreeMap<NodeId, Recorded> {
    all_in(directory())
}

fn all_in(run: &Path) -> BTreeMap<NodeId, Recorded> {
    let read = |path: PathBuf| {
        let node = path.file_stem()?.to_str()?.parse().ok()?;
        path.extension().filter(|extension| *extension == EXTENSION)?;
        let file = File::open(&path).ok()?;
        let runs = file.try_lock().is_err();
        let mut data = Vec::new();
        file.take(MAX_BYTES).read_to_end(&mut data).ok()?;
        let data = PathBuf::from(OsString::from_vec(data));
        data.is_absolute().then_some((node, Recorded { data, runs }))
    };
    fs::read_dir(run).into_iter().flatten().flatten().filter_map(|entry| read(entry.path())).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_record_shows_whose_directory_it_is_and_whether_its_agent_runs() {
        let run = tempfile::tempdir().unwrap();
        fs::write(run.path().join("00000000000000b2.epoch"), "7\n").unwrap();
        fs::write(run.path().join("00000000000000c3.dir"), "").unwrap();
        let node = NodeId(0xa1);
        let data = Path::new("/var/lib/covey");
        drop(write_in(run.path(), node, Path::new("/a/longer/path/of/an/earlier/agent")).unwrap());
        let record = write_in(run.path(), node, data).unwrap();
        let found = |runs| BTreeMap::from([(node, Recorded { data: data.into(), runs })]);
        assert_eq!(all_in(run.path()), found(true));
        drop(record);
        assert_eq!(all_in(run.path()), found(false));
    }
}
