//! Calls about builds in the cell (docs/builds.md).

use model::job::builder;

use super::{NamedImages, declaration::calls, route::Direct};
use crate::{
    JobName,
    access::{Audited, Need, Verb},
    bounds::{MAX_IMAGE, MAX_NAME},
    documents::{
        List,
        images::{BuildStarted, Image, ImageSupplied},
    },
};

calls! {
    /// Calls about builds in the cell.
    pub enum BuildsCall;

    /// Submits the build job of a stack. Fails if that job exists and has not ended.
    pub struct StartBuild {
        stack: JobName,
        /// The architecture of the images, such as `amd64`. The receiving node must have the same.
        architecture: String [MAX_NAME],
    } -> BuildStarted {
        route: Direct,
        verb: Verb::new("build", Need::Change, Audited::AtEnd),
        action: |call, action| action.on(&call.job(), None),
        events: ["submitted"],
    }

    /// Writes an image that the caller may use into a build's task, as the OCI archive `/cache/base.tar`.
    pub struct SupplyImage {
        job: JobName,
        reference: String [MAX_IMAGE],
    } -> ImageSupplied {
        route: Direct,
        verb: StartBuild::VERB,
        action: |call, action| action.entering(&call.job, 0).with("from").with(&call.reference),
        events: ["exec"],
        images: |call| NamedImages::Used(&call.reference),
    }

    /// Stores the OCI layout `/cache/result` of a build's task, as if the caller had pushed it.
    pub struct ImportBuild {
        job: JobName,
        name: String [MAX_IMAGE],
    } -> List<Image> {
        route: Direct,
        verb: StartBuild::VERB,
        action: |call, action| action.entering(&call.job, 0).with("to").with(&call.name),
        events: ["exec"],
    }
}

impl StartBuild {
    /// The job that the call submits.
    pub fn job(&self) -> JobName {
        JobName { owner: self.stack.owner.clone(), name: builder::name(&self.stack.name) }
    }
}
