//! Volume affinity: an index whose data is on a node may only start there.
//!
//! This applies until the node is removed, or is gone without a drain. After that the index starts on another node, with the
//! newest remaining data or without any, and a remark says so. A drained node is expected to be off for a while.

use alloc::{
    format,
    string::{String, ToString},
};

use crate::{
    ids::JobKey,
    job::{Kind, Template},
    view::{NodeStatus, NodeView},
};

/// Where the volumes of an index are.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct VolumeAffinity {
    /// Position of the only node on which it may start. None: any.
    pub(crate) node: Option<usize>,
    /// The name of a volume there.
    pub(crate) volume: String,
    /// Set if newer data is on a node that is gone. A sentence.
    pub(crate) data_loss: Option<String>,
}

impl VolumeAffinity {
    /// Looks at some nodes with their positions. They must include all that have volumes of the index.
    pub(crate) fn among<'n>(
        nodes: impl Iterator<Item = (usize, &'n NodeView)> + Clone,
        job: &JobKey,
        index: u32,
        task: &Template,
    ) -> VolumeAffinity {
        let (job, index) = task.container.volume_holder(job, index);
        let job = job.to_string();
        let held = |(at, node): (usize, &'n NodeView)| {
            let held = node.info.as_ref()?.volumes.get(&job)?.get(&index)?;
            // Shared volumes are all on one node, also those that do not exist yet.
            let is_used = |name: &&String| {
                task.container.volumes_of.is_some() || task.container.kept_volumes().any(|own| own == *name)
            };
            held.names
                .iter()
                .find(is_used)
                .map(|name| (held.generation, node.name.as_str(), at, name.as_str()))
        };
        let stays = task.container.volumes.iter().any(|volume| volume.stay);
        let newest = |is_gone: bool| {
            nodes
                .clone()
                .filter(|(_, node)| (node.status == NodeStatus::Gone && !node.draining && !stays) == is_gone)
                .filter_map(held)
                .max()
        };
        let (here, left) = (newest(false), newest(true));
        let lost = left.filter(|left| here.is_none_or(|here| here.0 < left.0)).map(|(_, node, _, name)| match here {
            Some((_, older, ..)) => {
                format!("the newest data of its volume {name} is on {node}, which is gone; {older} has older data")
            }
            None => format!("its volume {name} starts empty: the data is on {node}, which is gone"),
        });
        let volume = here.map_or_else(String::new, |(.., name)| name.to_string());
        VolumeAffinity { node: here.map(|(_, _, at, _)| at), volume, data_loss: lost }
    }

    /// For a task without known data: nodes that are gone may have it, if they have never told this placer their volumes. A service
    /// waits for such a node if it was drained.
    pub(crate) fn among_unknown<'n>(
        gone: impl Iterator<Item = (usize, &'n NodeView)>,
        kind: Kind,
        task: &Template,
    ) -> Option<VolumeAffinity> {
        let volume = task.container.kept_volumes().next()?.to_string();
        let stays = task.container.volumes.iter().any(|volume| volume.stay);
        let (at, node) =
            gone.filter(|(_, node)| node.info.is_none()).min_by_key(|(_, node)| !node.draining)?;
        Some(if stays || node.draining && kind == Kind::Service {
            VolumeAffinity { node: Some(at), volume, data_loss: None }
        } else {
            let loss = format!("its volumes start empty: their data may be on {}, which is gone", node.name);
            VolumeAffinity { node: None, volume, data_loss: Some(loss) }
        })
    }

    /// For a task whose data is on `home`, and which may have run elsewhere since: the remark if a node that is gone has never told
    /// this placer its volumes.
    pub(crate) fn possible_loss<'n>(
        &self,
        mut gone: impl Iterator<Item = &'n NodeView>,
        home: &str,
        task: &Template,
    ) -> Option<String> {
        let stays = task.container.volumes.iter().any(|volume| volume.stay);
        let (volume, other) = (&self.volume, &gone.find(|node| !stays && node.info.is_none())?.name);
        Some(format!(
            "its volume {volume} has the data of {home}; newer data may be on {other}, which is gone"
        ))
    }

    /// Whether no node is known to have the data.
    pub(crate) fn is_unknown(&self) -> bool {
        self.node.is_none() && self.data_loss.is_none()
    }
}
