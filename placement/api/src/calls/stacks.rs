//! Calls that show stacks and their releases. No response contains a source, a variable or the value of an edit.

use super::{declaration::calls, route::Read};
use crate::{
    JobName,
    access::{Audited, Need, Verb},
    documents::{
        List, Single,
        diff::Diff,
        stack::{ReleaseItem, StackDetails},
    },
    observe::stack::StackOverview,
};

calls! {
    /// Calls that show stacks and their releases.
    pub enum StacksCall;

    /// Describes a stack, with its jobs and one of its releases.
    pub struct ShowStack {
        stack: JobName,
        /// The number of the release. Defaults to the latest one.
        release: Option<u64>,
    } -> Single<StackDetails> {
        route: Read,
        verb: Verb::new("stack show", Need::Read, Audited::IfDenied),
        action: |call, action| action.on_owned(&call.stack),
    }

    /// Lists the releases of a stack, newest first.
    pub struct ListReleases {
        stack: JobName,
    } -> List<ReleaseItem> {
        route: Read,
        verb: ShowStack::VERB,
        action: |call, action| action.on_owned(&call.stack),
    }

    /// Summarizes a stack for the web page.
    pub struct SummarizeStack {
        stack: JobName,
    } -> StackOverview {
        route: Read,
        verb: ShowStack::VERB,
        action: |call, action| action.on_owned(&call.stack),
    }

    /// Lists the jobs that differ between a release and the one before it. The values of variables are left out.
    pub struct DiffRelease {
        stack: JobName,
        /// The number of the release.
        release: u64,
    } -> Diff {
        route: Read,
        verb: ShowStack::VERB,
        action: |call, action| action.on_owned(&call.stack),
    }
}
