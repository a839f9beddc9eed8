//! Finds and ends orphaned containers on this host: those of a node whose data directory is gone, or now
//! holds another node. Also removes the packet rules, the routes, the mesh and the DNS responder of such a node.
//!
//! The name of a cgroup tree contains the id of its node, and each shim in the tree leads to the data
//! directory of that node (`container::shim` of `oci`). So does a record on this machine (`record`), also without
//! containers. As long as that directory exists, an agent that has ended can be started again and take over its
//! containers, so they are kept, and names work for them. What belongs to a running agent is kept too, whatever its cell.

pub mod record;
pub mod throw_away;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use agent_member::{
    dir::{THROW_AWAY, read_json},
    identity::Identity,
    journal::Journal,
};
use model::{error::Refusal, ids::NodeId};
use oci::{
    cgroup::{OtherNode, Tree},
    container::{self, BundleLocation, ShimProcess},
};
use oci_network::{Networks, NodeAccess};
use sys::os::Context as _;
use tokio::{task::spawn_blocking, time::sleep};
use wire::diagnosis::Orphan;

use self::record::Recorded;

/// The time from SIGTERM to SIGKILL, which matches the default for jobs.
pub const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// Interval between searches. It grows from the first value to the last: the fork server of an agent that
/// was just killed ends a moment after it.
const SEARCH_INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(600)];
/// The interval grows quickly, because a search reads all cgroup directories of the host.
const SEARCH_INTERVAL_FACTOR: u32 = 8;
/// How long containers must be orphaned before they are ended automatically: a directory that is gone may be
/// restored from a backup.
const MIN_ORPHANED_TIME: Duration = Duration::from_secs(600);

/// The owner of a container or of packet rules, as far as its shim or record shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Home {
    /// An agent that is running.
    Agent,
    /// A data directory that holds this node.
    Holds(NodeId),
    /// A data directory that was deleted, or emptied.
    Gone,
    /// The owner cannot be determined.
    Unknown,
}

/// Whether no agent will ever take over the containers of `node`. They are kept if a single shim, or the record, leads to a
/// running agent or to the node's data directory.
fn is_orphaned(node: NodeId, homes: &[Home]) -> bool {
    let owned = |home: &Home| matches!(home, Home::Agent) || *home == Home::Holds(node);
    let lost = |home: &Home| matches!(home, Home::Gone | Home::Holds(_));
    !homes.iter().any(owned) && homes.iter().any(lost)
}

fn home(origin: &BundleLocation) -> Home {
    match data_directory(origin) {
        // If the bundle still exists, a restore of the directory from a backup may be in progress.
        Some(data) => holder(&data, origin.deleted),
        None => Home::Unknown,
    }
}

/// Derives the data directory from a bundle path of the form `DIR/bundles/RUN`.
fn data_directory(origin: &BundleLocation) -> Option<PathBuf> {
    Some(container::under_root(&origin.root, origin.bundle.ancestors().nth(2)?))
}

/// Determines who owns the leftovers of this data directory's node. `emptied` means that its bundles are
/// gone.
fn holder(data: &Path, emptied: bool) -> Home {
    if data.join(THROW_AWAY).exists() {
        // The directory of a `covey dev` that was killed: no agent will be started with it again.
        return Home::Gone;
    }
    match read_json::<Identity>(&data.join(agent_member::dir::IDENTITY), "an identity") {
        Ok(Some(identity)) => Home::Holds(identity.node),
        Ok(None) if emptied => Home::Gone,
        Ok(None) | Err(_) => Home::Unknown,
    }
}

impl Recorded {
    fn home(&self) -> Home {
        match self.runs {
            true => Home::Agent,
            false => holder(&self.data, !self.data.join("bundles").exists()),
        }
    }
}

/// What is left of one node.
struct Found {
    /// The node's cgroups.
    tree: Option<OtherNode>,
    orphan: Orphan,
    /// The data directory. It was deleted, or exists again and holds another node.
    data: PathBuf,
}

impl Found {
    fn of(node: NodeId, tree: Option<OtherNode>, recorded: Option<&Recorded>) -> Option<Found> {
        let mut homes: Vec<Home> = recorded.map(Recorded::home).into_iter().collect();
        let mut origins = Vec::new();
        for shim in tree.iter().flat_map(OtherNode::shims).map(container::identify_shim) {
            homes.push(match &shim {
                ShimProcess::ForkServer => Home::Agent,
                ShimProcess::Waiter(origin) => home(origin),
                ShimProcess::Unknown => Home::Unknown,
            });
            if let ShimProcess::Waiter(origin) = shim {
                origins.push(origin);
            }
        }
        if !is_orphaned(node, &homes) {
            return None;
        }
        let (dir, data) = match (origins.first(), recorded) {
            (Some(first), _) => (first.bundle.ancestors().nth(2)?.to_path_buf(), data_directory(first)?),
            (None, recorded) => recorded.map(|recorded| (recorded.data.clone(), recorded.data.clone()))?,
        };
        let orphan = Orphan { node, dir: dir.display().to_string(), containers: origins.len() as u64 };
        Some(Found { tree, orphan, data })
    }

    fn is_in(&self, own: &Path) -> bool {
        let id = |dir: &Path| fs::metadata(dir).ok().map(|dir| (dir.dev(), dir.ino()));
        id(&self.data).is_some_and(|data| Some(data) == id(own))
    }
}

/// Finds what orphaned nodes have left on this host. Blocks.
fn find(tree: &Tree) -> Vec<Found> {
    let records = record::all();
    let trees = tree.other_nodes().into_iter().filter_map(|tree| Some((tree.node.parse().ok()?, tree)));
    let mut trees: BTreeMap<NodeId, OtherNode> = trees.collect();
    let nodes: BTreeSet<NodeId> = trees.keys().chain(records.keys()).copied().collect();
    nodes.into_iter().filter_map(|node| Found::of(node, trees.remove(&node), records.get(&node))).collect()
}

/// Lists the orphaned containers, for `covey cell doctor`. Packet rules that are left do no harm until they are removed.
pub async fn list(tree: Tree) -> Vec<Orphan> {
    let found = spawn_blocking(move || find(&tree)).await.unwrap_or_default();
    found.into_iter().map(|found| found.orphan).filter(|orphan| orphan.containers > 0).collect()
}

/// Ends what is left of the orphaned nodes that `which` selects, and returns what was ended.
///
/// # Errors
/// Some could not be ended.
pub async fn end(
    tree: Tree,
    journal: &Journal,
    which: impl Fn(NodeId) -> bool + Send + 'static,
) -> Result<Vec<Orphan>, Refusal> {
    let ended = spawn_blocking(move || {
        let end = |found: Found| (end_one(&found), found.orphan);
        find(&tree).into_iter().filter(|found| which(found.orphan.node)).map(end).collect::<Vec<_>>()
    });
    let mut gone = Vec::new();
    let mut failed = Vec::new();
    for (result, orphan) in ended.await.map_err(Refusal::failed)? {
        match result {
            Ok(()) => {
                let done = if orphan.containers == 0 { "removed" } else { "ended" };
                journal.node("orphans_ended", format!("{done} {orphan}"));
                gone.push(orphan);
            }
            Err(why) => failed.push(format!("cannot stop {}: {why}", orphan)),
        }
    }
    if failed.is_empty() { Ok(gone) } else { Err(Refusal::failed(failed.join("; "))) }
}

fn end_one(found: &Found) -> io::Result<()> {
    if let Some(tree) = &found.tree {
        // The DNS responder and the mesh are in these cgroups, too.
        tree.terminate(GRACE_PERIOD).map_err(io::Error::other)?;
    }
    // The mesh is not looked up by its directory, which may belong to another node by now.
    remove_network(found.orphan.node)?;
    let data = Path::new(&found.orphan.dir);
    // The mirror processes have ended with the cgroups. If the directory has a new node, the mounts may be that node's.
    if holder(data, true) == Home::Gone && !data.join(THROW_AWAY).exists() {
        crate::storage::mirrors::abort_all(data).context("cannot unmount its mirrors")?;
    }
    match throw_away::is_left(data) {
        true => throw_away::delete(data).context(format_args!("cannot delete {}", data.display())),
        false => Ok(()),
    }
}

/// Removes the links, packet rules and routes of a node that has no containers and no agent any more.
pub fn remove_network(node: NodeId) -> io::Result<()> {
    Networks::new(node.0, NodeAccess::default()).disable().map_err(io::Error::other)?;
    record::remove(node);
    Ok(())
}

/// Periodically cleans up after orphaned nodes: immediately if their data directory is now `own`, and
/// otherwise after `MIN_ORPHANED_TIME`.
pub async fn clean_up_periodically(tree: Tree, own: PathBuf, journal: Journal) {
    let mut pause = SEARCH_INTERVALS[0];
    let mut since: BTreeMap<NodeId, Instant> = BTreeMap::new();
    loop {
        let all = tree.clone();
        let dir = own.clone();
        let look = move || find(&all).iter().map(|found| (found.orphan.node, found.is_in(&dir))).collect();
        let found: BTreeMap<NodeId, bool> = spawn_blocking(look).await.unwrap_or_default();
        since.retain(|node, _| found.contains_key(node));
        let mut is_due = |(node, here): &(NodeId, bool)| {
            *here || since.entry(*node).or_insert_with(Instant::now).elapsed() >= MIN_ORPHANED_TIME
        };
        let due: BTreeSet<NodeId> = found.into_iter().filter(&mut is_due).map(|(node, _)| node).collect();
        if !due.is_empty()
            && let Err(error) = end(tree.clone(), &journal, move |node| due.contains(&node)).await
        {
            tracing::warn!("{error}");
        }
        sleep(pause).await;
        pause = (pause * SEARCH_INTERVAL_FACTOR).min(SEARCH_INTERVALS[1]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_are_orphaned_when_their_data_directory_is_gone_or_another_nodes() {
        let own = NodeId(1);
        let other = NodeId(2);
        for (homes, orphaned) in [
            (vec![Home::Gone], true),
            (vec![Home::Holds(other)], true),
            (vec![Home::Unknown, Home::Gone], true),
            // Its agent has ended, and can take them over after a restart.
            (vec![Home::Holds(own)], false),
            // `covey dev` or a test lab, even if its directory was deleted.
            (vec![Home::Agent, Home::Gone], false),
            (vec![Home::Holds(own), Home::Holds(other)], false),
            (vec![Home::Unknown], false),
            (vec![], false),
        ] {
            assert_eq!(is_orphaned(own, &homes), orphaned, "{homes:?}");
        }
    }
}
