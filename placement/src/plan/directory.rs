//! An index from jobs to the nodes that have their tasks, so that a plan never scans all nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
};

use model::{
    ids::{JobKey, NodeId, TaskKey, Uid},
    sizing::Size,
};

use super::moves::overflow;
use crate::view::{NodeStatus, NodeView};

/// An inverted index of the view.
#[derive(Debug, Clone, Default)]
pub(super) struct Directory {
    /// The copies and open offers by job name, because only one copy per name and index may run
    /// (PROTOCOL one-copy). Nodes that are gone are left out.
    jobs: BTreeMap<Arc<JobKey>, Locations>,
    on_node: BTreeMap<NodeId, Vec<(TaskKey, Arc<JobKey>)>>,
    pub(super) not_reported: BTreeSet<NodeId>,
    pub(super) gone: BTreeSet<NodeId>,
    pub(super) slow: BTreeSet<NodeId>,
    /// The nodes that production's requests have outgrown, and by how much.
    pub(super) overflowing: BTreeMap<NodeId, Size>,
    pub(super) failures: NodesBy<Uid>,
    pub(super) refusals: NodesBy<TaskKey>,
    /// The nodes that have volumes, by `OWNER/NAME` and index.
    pub(super) volumes: NodesBy<(String, u32)>,
}

/// Maps an index, uid and node to whether that copy or offer is still live.
pub(super) type Locations = BTreeMap<(u32, Uid, NodeId), bool>;

/// A multimap from keys to nodes.
#[derive(Debug, Clone, Default)]
pub(super) struct NodesBy<K> {
    pairs: BTreeSet<(K, NodeId)>,
    keys: BTreeMap<NodeId, Vec<K>>,
}

impl Directory {
    /// Re-indexes a node, or removes it if `node` is `None`. Calls `touched` for each index that was or is on
    /// the node, with a flag that says whether it appeared or disappeared.
    pub(super) fn read(
        &mut self,
        id: NodeId,
        node: Option<&NodeView>,
        mut touched: impl FnMut(&Arc<JobKey>, u32, bool),
    ) {
        let status = node.map(|node| node.status);
        let mark = |set: &mut BTreeSet<NodeId>, is_in| if is_in { set.insert(id) } else { set.remove(&id) };
        mark(&mut self.not_reported, status == Some(NodeStatus::NotReported));
        mark(&mut self.gone, status == Some(NodeStatus::Gone));
        mark(&mut self.slow, node.and_then(NodeView::slowness).is_some());
        self.overflowing.remove(&id);
        self.overflowing.extend(node.and_then(overflow::excess).map(|excess| (id, excess)));
        let info = || node.and_then(|node| node.info.as_ref()).into_iter();
        self.failures.set(id, info().flat_map(|info| &info.failures).map(|failure| failure.key.uid));
        self.refusals.set(id, node.into_iter().flat_map(|node| node.refusals.keys().copied()));
        let volumes = info().flat_map(|info| &info.volumes);
        self.volumes
            .set(id, volumes.flat_map(|(job, indexes)| indexes.keys().map(|index| (job.clone(), *index))));

        let mut present = BTreeMap::new();
        if let Some(node) = node.filter(|node| node.status != NodeStatus::Gone) {
            present.extend(node.tasks.iter().map(|(key, copy)| (*key, (&copy.job, !copy.state.is_final()))));
            present.extend(node.offers.iter().map(|(key, offer)| (*key, (&offer.job, true))));
        }
        let mut known = self.on_node.remove(&id).unwrap_or_default();
        known.retain(|(key, job)| {
            let is_live = present.get(key).filter(|(name, _)| **name == **job).map(|(_, is_live)| *is_live);
            if is_live.is_some() {
                present.remove(key);
            }
            self.locate(job, *key, id, is_live);
            touched(job, key.index, is_live.is_none());
            is_live.is_some()
        });
        for (key, (name, is_live)) in present {
            let job =
                self.jobs.get_key_value(name).map_or_else(|| Arc::new(name.clone()), |(job, _)| job.clone());
            self.locate(&job, key, id, Some(is_live));
            touched(&job, key.index, true);
            known.push((key, job));
        }
        if !known.is_empty() {
            self.on_node.insert(id, known);
        }
    }

    fn locate(&mut self, job: &Arc<JobKey>, key: TaskKey, id: NodeId, is_live: Option<bool>) {
        let locations = self.jobs.entry(job.clone()).or_default();
        match is_live {
            Some(is_live) => locations.insert((key.index, key.uid, id), is_live),
            None => locations.remove(&(key.index, key.uid, id)),
        };
        if locations.is_empty() {
            self.jobs.remove(job);
        }
    }

    pub(super) fn locations(&self, job: &JobKey) -> &Locations {
        static NONE: Locations = Locations::new();
        self.jobs.get(job).unwrap_or(&NONE)
    }
}

impl<K: Ord + Clone> NodesBy<K> {
    fn set(&mut self, id: NodeId, keys: impl Iterator<Item = K>) {
        for key in self.keys.remove(&id).unwrap_or_default() {
            self.pairs.remove(&(key, id));
        }
        for key in keys {
            self.pairs.insert((key.clone(), id));
            self.keys.entry(id).or_default().push(key);
        }
    }

    pub(super) fn pairs(&self) -> impl Iterator<Item = &(K, NodeId)> {
        self.pairs.iter()
    }

    pub(super) fn range(&self, keys: RangeInclusive<K>) -> impl Iterator<Item = &(K, NodeId)> + Clone {
        let (first, last) = keys.into_inner();
        self.pairs.range((first, NodeId(0))..=(last, NodeId(u64::MAX)))
    }

    pub(super) fn get(&self, key: K) -> impl Iterator<Item = NodeId> + Clone {
        self.range(key.clone()..=key).map(|(_, id)| *id)
    }
}
