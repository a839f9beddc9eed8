//! `covey up --in-place`, which mounts a stack's relative paths from a folder on a node instead of copying them.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use api::{
    calls,
    documents::{sources::StackSource, volumes::Volumes},
};
use compose::{InPlace, Stack};
use jobtext::source::place_in;
use ledger::stacks::NodeFolder;

use super::within;
use crate::{
    args::jobs::stack::ComposeOptions, failure::Failure, output::printable, question::confirm,
    session::Session,
};

/// How the names of the volumes begin that stand in for relative folders.
const FOLDER_VOLUME_PREFIX: &str = "dir-";

/// Where the relative paths of a stack are.
pub(super) struct Site {
    /// The folder on a node, or `None` if the paths are copied.
    pub(super) folder: Option<NodeFolder>,
    /// The folder that the stack has used so far.
    remembered: Option<NodeFolder>,
    /// The node on which this command runs, if any.
    here: Option<String>,
    /// Whether the stack has no release yet.
    is_new: bool,
    /// The paths that the last conversion has mounted, and whether a service writes to each. They are paths of the node if
    /// there is a `folder`.
    mounts: RefCell<BTreeMap<PathBuf, bool>>,
}

impl Site {
    /// Chooses the site from the options and from what the stack remembers. `main` is the folder of the first Compose file.
    pub(super) fn new(
        options: &ComposeOptions,
        source: &StackSource,
        main: &Path,
        session: &Session,
    ) -> Result<Site, Failure> {
        let here = source.asked_node.clone().filter(|_| session.is_local() && within::current().is_none());
        let remembered = source.folder.clone();
        let folder = match &here {
            _ if options.no_in_place => None,
            _ if !options.in_place => remembered.clone(),
            Some(node) => {
                let path = main.canonicalize().map_err(Failure::system("find the Compose file's folder"))?;
                Some(NodeFolder { node: node.clone(), path: path.to_string_lossy().into_owned() })
            }
            None if remembered.is_some() => remembered.clone(),
            None => {
                return Err(Failure::local_only("--in-place mounts folders of the node on which it runs"));
            }
        };
        Ok(Site { folder, remembered, here, is_new: source.read == 0, mounts: RefCell::default() })
    }

    /// Whether the stack's folder is on this machine.
    fn is_here(&self) -> bool {
        self.folder.as_ref().is_some_and(|folder| self.here.as_ref() == Some(&folder.node))
    }

    /// Records a mount, and returns where its path is on the node. `portable` is `path` relative to the main file.
    pub(super) fn mount(&self, path: &Path, portable: &str, is_written: bool) -> Option<InPlace> {
        let place = self.folder.as_ref().map(|folder| place_in(folder, portable));
        let used = place.as_ref().map_or_else(|| path.to_owned(), |place| PathBuf::from(&place.path));
        let is_missing = self.is_here() && matches!(used.try_exists(), Ok(false));
        *self.mounts.borrow_mut().entry(used).or_default() |= is_written;
        place.map(|place| InPlace { is_missing, ..place })
    }

    pub(super) fn forget_mounts(&self) {
        self.mounts.borrow_mut().clear();
    }

    fn written(&self) -> Vec<PathBuf> {
        let mounts = self.mounts.borrow();
        mounts.iter().filter(|(_, is_written)| **is_written).map(|(path, _)| path.clone()).collect()
    }

    /// Tells a user on a node that their folders need not be copied.
    pub(super) fn mention_option(&self) {
        let has_contents = |path: &PathBuf| match fs::read_dir(path) {
            Ok(mut entries) => entries.next().is_some(),
            Err(why) => why.kind() == ErrorKind::PermissionDenied,
        };
        let filled: Vec<PathBuf> = self.written().into_iter().filter(has_contents).collect();
        if self.here.is_some() && self.folder.is_none() && self.remembered.is_none() && !filled.is_empty() {
            say!("note: to mount {} as Docker does, instead of a copy, add --in-place", listed(&filled));
        }
    }

    /// Checks that the stack can use its folder, and asks before its services get other data than they had.
    pub(super) async fn check(
        &self,
        stack: &Stack,
        owner: &str,
        is_confirmed: bool,
        session: &Session,
    ) -> Result<(), Failure> {
        let may_come_from_docker = self.is_new && self.here.is_some();
        if self.folder.is_none() && self.remembered.is_none() && !may_come_from_docker {
            return Ok(());
        }
        let mut held = session.read(calls::ListVolumes {}).await?.items;
        held.retain(|item| {
            item.volumes.owner == owner
                && item.stack.as_ref() == Some(&stack.name)
                && item.set_aside_from.is_none()
        });
        if let Some(folder) = &self.folder {
            check_volumes_are_on(&folder.node, stack, &held)?;
            if self.is_here() {
                self.check_docker(Path::new(&folder.path))?;
            }
            let mut note = format!("relative paths are mounted from {}", describe(Some(folder)));
            let written = self.written();
            if !written.is_empty() {
                note = format!("{note}; covey makes no backups of {}", listed(&written));
            }
            say!("note: {}", printable(&note));
        }
        if may_come_from_docker && held.is_empty() {
            check_docker_volumes(stack, is_confirmed)?;
        }
        let mut names = held.iter().flat_map(|item| &item.volumes.names);
        let has_data = self.remembered.is_some() || names.any(|name| name.starts_with(FOLDER_VOLUME_PREFIX));
        if self.folder == self.remembered || !has_data {
            return Ok(());
        }
        let old = describe(self.remembered.as_ref());
        let new = describe(self.folder.as_ref());
        let warning = format!("the data of {} is in {old}, and its services would use {new}", stack.name);
        say!("warning: {}; the old data is kept, but covey does not move it", printable(&warning));
        if is_confirmed { Ok(()) } else { confirm("Switch?") }
    }

    /// Fails if a running Docker container uses a mounted path, because two databases on one directory would destroy it.
    fn check_docker(&self, folder: &Path) -> Result<(), Failure> {
        let mut docker = Command::new("docker");
        docker.args(["ps", "--no-trunc", "--format", "{{.Names}},{{.Mounts}}"]).stdin(Stdio::null());
        // A node need not have Docker, and its daemon need not run.
        let Ok(output) = docker.output() else { return Ok(()) };
        if String::from_utf8_lossy(&output.stderr).to_lowercase().contains("permission denied") {
            say!(
                "warning: you may not ask Docker which folders it uses; make sure that it has stopped this project"
            );
        }
        let ours: Vec<PathBuf> = self.mounts.borrow().keys().map(|path| resolved(path)).collect();
        for line in String::from_utf8_lossy(&output.stdout).lines() {
            let Some((name, sources)) = line.split_once(',') else { continue };
            let mut theirs = sources.split(',').map(Path::new).filter(|path| path.has_root()).map(resolved);
            if let Some(path) = theirs.find(|path| overlaps(path, &ours, folder)) {
                let message = format!("the running Docker container {name} has mounted {}", path.display());
                let hint = "stop the project in Docker first, with `docker compose down`";
                return Err(Failure::conflict(message, hint));
            }
        }
        Ok(())
    }
}

/// Asks before a stack starts with an empty volume where Docker has one for the same project. Otherwise a user who moves
/// from Docker gets a healthy database that has none of their data.
fn check_docker_volumes(stack: &Stack, is_confirmed: bool) -> Result<(), Failure> {
    let mounts = stack.jobs.iter().filter_map(|job| job.document["task"]["volumes"].as_array()).flatten();
    let ours: Vec<&str> = mounts.filter_map(|mount| mount["name"].as_str()).collect();
    if ours.is_empty() {
        return Ok(());
    }
    let mut docker = Command::new("docker");
    docker.args(["volume", "ls", "--quiet", "--filter"]).stdin(Stdio::null());
    docker.arg(format!("label=com.docker.compose.project={}", stack.project));
    // A node need not have Docker, and its daemon need not run.
    let Ok(output) = docker.output() else { return Ok(()) };
    let listing = String::from_utf8_lossy(&output.stdout);
    let prefix = format!("{}_", stack.project);
    let is_mounted = |volume: &&str| {
        let names = compose::volume_names(volume.strip_prefix(&prefix).unwrap_or(volume));
        names.iter().any(|name| ours.contains(&name.as_str()))
    };
    let theirs: Vec<&str> = listing.lines().filter(is_mounted).collect();
    if theirs.is_empty() {
        return Ok(());
    }
    let names = theirs.join(", ");
    say!("warning: {} would start without the data in Docker's volumes: {}", stack.name, printable(&names));
    say!("hint: to keep a volume's data, copy it into this folder, mount it as ./NAME, and use --in-place:");
    say!("  sudo cp -a \"$(docker volume inspect -f '{{{{.Mountpoint}}}}' VOLUME)\" ./NAME");
    if is_confirmed { Ok(()) } else { confirm("Start with empty volumes?") }
}

fn resolved(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// Whether another container's mount shares files with ours. A mount above the stack's folder does not count, because
/// monitoring and backup tools mount `/` or `/srv`.
fn overlaps(theirs: &Path, ours: &[PathBuf], folder: &Path) -> bool {
    ours.iter().any(|path| theirs.starts_with(path) || path.starts_with(theirs) && theirs.starts_with(folder))
}

/// Fails if a job must run on `node`, but its volumes tie it to another node, so that it could never start.
fn check_volumes_are_on(node: &str, stack: &Stack, held: &[Volumes]) -> Result<(), Failure> {
    let constraint = format!("node={node}");
    let is_pinned = |name: &str| {
        let jobs = stack.jobs.iter().filter(|job| job.name == name);
        jobs.filter_map(|job| job.document["require"].as_array()).flatten().any(|entry| *entry == constraint)
    };
    let Some(away) = held.iter().find(|item| item.node != node && is_pinned(&item.volumes.job)) else {
        return Ok(());
    };
    let task = format!("{}/{}", away.volumes.job, away.volumes.index);
    let message =
        format!("{task} must run on {node}, which has the folder, but its volumes are on {}", away.node);
    let hint = format!(
        "bring them along with `covey volume move {task} {node}`, or stop the stack and set them aside with \
         `covey volume start-empty {task}`"
    );
    Err(Failure::conflict(message, &hint))
}

fn describe(folder: Option<&NodeFolder>) -> String {
    folder.map_or_else(|| "volumes".to_owned(), |folder| format!("{} on {}", folder.path, folder.node))
}

fn listed(paths: &[PathBuf]) -> String {
    let texts: Vec<String> = paths.iter().map(|path| path.display().to_string()).collect();
    printable(&texts.join(", ")).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_is_in_the_way_if_it_mounts_our_path_or_the_project_but_not_a_folder_above_that() {
        let ours = [PathBuf::from("/srv/shop/data")];
        let is_used = |theirs: &str| overlaps(Path::new(theirs), &ours, Path::new("/srv/shop"));
        assert_eq!(["/srv/shop/data", "/srv/shop/data/pg", "/srv/shop"].map(is_used), [true; 3]);
        assert_eq!(["/", "/srv", "/srv/shop/database"].map(is_used), [false; 3]);
    }
}
