//! What a response says about the cell, in addition to its document.

use serde::{Deserialize, Serialize, Serializer};
use serde_json::json;

use crate::{
    documents::{
        Coverage, List, Single, advice, backups,
        cell::{freeze::Frozen, propagation, recovery, rotation, upgrades},
        change, diff, doctor, images, job, mirrors, node, sources, usage, volumes, why,
    },
    http,
    observe::{monitoring, problems, series, sql, stack, summary, traffic},
};

/// A response as a client receives it. In JSON, all fields stand next to those of the document.
///
/// `stale`, `missing`, `removed` and `frozen` are the fields of [`Coverage`]. A document that is assembled from several nodes embeds
/// its coverage, so that `stale` and `missing` are always present. For any other document, the envelope holds the coverage.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Envelope<T> {
    /// What the handler has returned.
    #[serde(flatten)]
    pub document: T,
    /// The state of the cell, for a document that does not embed it.
    #[serde(flatten, serialize_with = "without_defaults")]
    pub coverage: Coverage,
}

/// Writes only the fields that have something to report.
fn without_defaults<S: Serializer>(coverage: &Coverage, serializer: S) -> Result<S::Ok, S::Error> {
    let defaults = json!(Coverage::default());
    let fields = json!(coverage);
    let fields = fields.as_object().into_iter().flatten();
    serializer.collect_map(fields.filter(|(name, value)| defaults.get(name) != Some(value)))
}

impl<T> Envelope<T> {
    /// Wraps a document without saying anything about the cell.
    pub fn plain(document: T) -> Self {
        Envelope { document, coverage: Coverage::default() }
    }

    /// Wraps the response to a change, which always mentions a freeze.
    pub fn of_change(document: T, frozen: Option<Box<Frozen>>) -> Self {
        Envelope { document, coverage: Coverage { frozen, ..Coverage::default() } }
    }
}

impl<T: Response> Envelope<T> {
    /// Wraps a document, and adds the state of the cell if the document describes the cell.
    pub fn new(mut document: T, frozen: Option<Box<Frozen>>, removed: bool) -> Self {
        match document.coverage_mut() {
            Some(coverage) => {
                coverage.removed = removed;
                coverage.frozen = frozen.or(coverage.frozen.take());
                Envelope::plain(document)
            }
            None if T::DESCRIBES_CELL => {
                Envelope { document, coverage: Coverage { removed, frozen, ..Coverage::default() } }
            }
            None => Envelope::plain(document),
        }
    }
}

/// Tells [`Envelope::new`] how to wrap a document. The responses to changes do not need this trait: they always mention a freeze.
pub trait Response: Serialize {
    /// Whether the response mentions a freeze even though it has no coverage.
    const DESCRIBES_CELL: bool = false;

    /// The document's coverage, if it has one.
    fn coverage_mut(&mut self) -> Option<&mut Coverage> {
        None
    }
}

impl<T: Serialize> Response for List<T> {
    fn coverage_mut(&mut self) -> Option<&mut Coverage> {
        Some(&mut self.coverage)
    }
}

impl<T: Serialize> Response for Single<T> {
    fn coverage_mut(&mut self) -> Option<&mut Coverage> {
        Some(&mut self.coverage)
    }
}

macro_rules! with_coverage {
    ($($type:ty => $($field:ident).+,)*) => {
        $(impl Response for $type {
            fn coverage_mut(&mut self) -> Option<&mut Coverage> {
                Some(&mut self.$($field).+)
            }
        })*
    };
}

with_coverage! {
    advice::Advice => list.coverage,
    doctor::Doctor => list.coverage,
    images::ImagesPruned => list.coverage,
    job::JobDetails => coverage,
    monitoring::Alerts => list.coverage,
    crate::documents::operations::RemovalPlan => list.coverage,
    problems::Problems => coverage,
    series::PastUsage => coverage,
    series::Series => coverage,
    sql::SqlAnswer => coverage,
    stack::StackOverview => coverage,
    summary::CellSummary => coverage,
    summary::FoundJobs => coverage,
    traffic::AccessLog => list.coverage,
    summary::JobOverview => coverage,
    summary::NodeOverview => coverage,
    usage::Top => coverage,
    usage::Usage => coverage,
    volumes::VolumesRemoved => list.coverage,
    why::WhyJob => list.coverage,
}

impl Response for diff::Diff {
    const DESCRIBES_CELL: bool = true;
}

impl Response for upgrades::Upgrade {
    const DESCRIBES_CELL: bool = true;
}

impl Response for backups::Backup {}
impl Response for crate::documents::operations::OperationItem {}
impl Response for backups::RestoreChecked {}
impl Response for backups::Store {}
impl Response for backups::VolumesCopied {}
impl Response for crate::documents::copies::StackCopied {}
impl Response for change::StoppedHere {}
impl Response for crate::documents::sign_in::CallerRights {}
impl Response for http::KeysEnded {}
impl Response for http::Link {}
impl Response for images::BuildStarted {}
impl Response for images::ImageSupplied {}
impl Response for images::ImagePorts {}
impl Response for images::ImageRemoved {}
impl Response for images::RegistryLogin {}
impl Response for mirrors::VolumesVerified {}
impl Response for monitoring::TaskMetrics {}
impl Response for node::Left {}
impl Response for node::Invited {}
impl Response for node::Reached {}
impl Response for node::LogLevelSet {}
impl Response for node::Pruned {}
impl Response for node::ShutDown {}
impl Response for propagation::Propagation {}
impl Response for recovery::Recovered {}
impl Response for recovery::Trusted {}
impl Response for rotation::Rotation {}
impl Response for sources::StackPlan {}
impl Response for sources::StackSource {}
impl Response for sources::StackVariables {}
impl Response for sql::SqlCatalog {}
impl Response for volumes::VolumeFiles {}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn wrapped(document: impl Response) -> Value {
        json!(Envelope::new(document, Some(Box::default()), true))
    }

    #[test]
    fn only_documents_about_the_cell_mention_its_state() {
        let frozen = Frozen::default();
        let list = json!({"as_of": "", "items": [], "stale": false, "missing": [], "removed": true, "frozen": frozen});
        assert_eq!(wrapped(List::<u32>::default()), list);
        assert_eq!(wrapped(diff::Diff::default()), json!({"jobs": [], "removed": true, "frozen": frozen}));
        assert_eq!(wrapped(http::KeysEnded { keys: 1 }), json!({"keys": 1}));
    }
}
