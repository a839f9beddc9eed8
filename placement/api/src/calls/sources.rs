//! Calls about what the releases of a stack are made from: its Compose files and its variables.

use std::collections::{BTreeMap, BTreeSet};

use ledger::{
    MAX_SECRET_BYTES,
    stacks::{Edit, ReleaseKind, Source},
};
use model::job::{
    document::{MAX_DOCUMENT_BYTES, text_bytes},
    files::MAX_SECRET_NAME,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    declaration::calls,
    jobs::ROLLBACK,
    route::{Change, Direct, Read},
};
use crate::{
    JobName, MAX_JSON_BYTES, Secret,
    access::{Audited, Need, Verb},
    bounds::{
        Base64, Bounded, Checked, MAX_ARGUMENT, MAX_HASH, MAX_IMAGE, MAX_JOBS, MAX_LABEL, MAX_LABELS,
        MAX_NAME, MAX_PATH, MAX_USER, MAX_VARIABLES, Texts, check_limit, items,
    },
    documents::{
        change::SubmittedAll,
        sources::{StackPlan, StackSource, StackVariable, StackVariables, Variables},
    },
};

/// The maximum size of a stack's Compose files together, in bytes.
pub const MAX_SOURCE_BYTES: usize = 1 << 20;
const MAX_MESSAGE_BYTES: usize = 500;
const MAX_SOURCE_FILES: usize = 200;
const MAX_EDITS: usize = 10_000;
const MAX_EDIT_DEPTH: usize = 32;
/// Includes the lines of all `env_file`s.
const MAX_STACK_VARIABLES: usize = 10_000;
const VARIABLE_NAMES: Texts = Texts { count: MAX_VARIABLES, bytes: MAX_PATH };

calls! {
    /// Calls about what the releases of a stack are made from.
    pub enum SourcesCall;

    /// Shows the Compose files of the release that a stack is on.
    pub struct ShowSource {
        stack: JobName,
        /// Shows the files of this release instead.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        release: Option<u64>,
    } -> StackSource {
        route: Read,
        verb: Verb::new("stack source", Need::Change, Audited::IfDenied),
        action: |call, action| action.on_owned(&call.stack),
        is_large: true,
    }

    /// Lists the variables of a stack.
    pub struct ListVariables {
        stack: JobName,
        /// Lists the variables that a rollback to this release would use.
        release: Option<u64>,
        /// Includes the values.
        #[serde(default)]
        show_env: bool,
    } -> StackVariables {
        route: Read,
        verb: Verb::new("env ls", Need::Change, Audited::IfDenied),
        action: |call, action| action.on_owned(&call.stack),
        is_large: true,
    }

    /// Changes the variables or the Compose files of a stack, and releases the result. Files for a stack that does not
    /// exist create it. Otherwise a stack without a source only stores the variables.
    pub struct ChangeStack {
        stack: JobName,
        /// The new values of variables, by name.
        #[serde(default)]
        set: BTreeMap<String, Secret> [Texts { count: MAX_VARIABLES, bytes: MAX_ARGUMENT }],
        /// The names of the variables to remove.
        #[serde(default)]
        remove: Vec<String> [VARIABLE_NAMES],
        /// The new texts of Compose files, by their paths in the stack's source.
        #[serde(default)]
        files: BTreeMap<String, String> [Texts { count: MAX_SOURCE_FILES, bytes: MAX_SOURCE_BYTES }],
        /// Rejects the call unless this is the number of the stack's latest release.
        read: Option<u64>,
        /// Describes the release in the stack's history.
        message: Option<String> [MAX_MESSAGE_BYTES],
    } -> SubmittedAll {
        route: Change,
        verb: Verb::new("env set", Need::Change, Audited::AtEnd),
        action: |call, action| {
            // A mistyped name may contain a value.
            let removed = call.remove.iter().filter_map(|name| name.split('=').next());
            let action = action.on_owned(&call.stack).each("set=", call.set.keys());
            action.each("removed=", removed).each("file=", call.files.keys())
        },
        uses_sealed_values: true,
    }

    /// Shows what a `ChangeStack` with the same fields would do.
    pub struct PlanStack {
        stack: JobName,
        #[serde(default)]
        set: BTreeMap<String, Secret> [Texts { count: MAX_VARIABLES, bytes: MAX_ARGUMENT }],
        #[serde(default)]
        remove: Vec<String> [VARIABLE_NAMES],
        #[serde(default)]
        files: BTreeMap<String, String> [Texts { count: MAX_SOURCE_FILES, bytes: MAX_SOURCE_BYTES }],
        read: Option<u64>,
    } -> StackPlan {
        route: Direct,
        // A plan reveals as much as the source does.
        verb: ShowSource::VERB,
        action: |call, action| action.on_owned(&call.stack),
        is_large: true,
    }

    /// Returns a stack to an earlier release. This makes a new release.
    pub struct RollBackStack {
        stack: JobName,
        /// Defaults to the previous release that was done. Services that may have converted their data then keep their images.
        release: Option<u64>,
    } -> SubmittedAll {
        route: Change,
        verb: ROLLBACK,
        action: |call, action| action.on_owned(&call.stack).each("", call.release),
    }
}

/// What a submission of a whole stack brings along with its jobs. The placer encrypts the variables and the secrets.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReleaseInputs {
    pub stack: String,
    /// Rejects the submission unless this is the number of the stack's latest release, or 0 if it has none.
    pub read: Option<u64>,
    pub kind: ReleaseKind,
    pub message: Option<String>,
    pub commit: Option<String>,
    pub source: Option<Source>,
    pub variables: Variables,
    /// The variables that `covey env` sets or removes with this release. No rollback restores their earlier values.
    pub replaced_variables: Vec<String>,
    /// The edits that the submitted documents include.
    pub edits: Vec<Edit>,
    /// The values of secrets in base64, by name.
    pub secrets: BTreeMap<String, Secret>,
    /// Stops the services that the Compose files no longer describe, once the rest is done.
    pub prune: bool,
    /// The jobs that stop at once.
    pub replaced: BTreeSet<String>,
    /// Image names keep the digests that they have in this release.
    pub images_of: Option<u64>,
}

impl Bounded for Box<ReleaseInputs> {
    fn check(&self, _: &str, (): ()) -> Checked {
        let ReleaseInputs {
            stack,
            read: _,
            kind: _,
            message,
            commit,
            source,
            variables,
            replaced_variables,
            edits,
            secrets,
            prune: _,
            replaced,
            images_of: _,
        } = &**self;
        stack.check("stack", MAX_NAME)?;
        message.check("message", MAX_MESSAGE_BYTES)?;
        commit.check("commit", MAX_HASH)?;
        if let Some(Source { json, builds, ignored, folder }) = source {
            if let Some(folder) = folder {
                folder.node.check("folder", MAX_LABEL)?;
                folder.path.check("folder", MAX_PATH)?;
            }
            check_limit("source", json.len(), "bytes", MAX_JSON_BYTES)?;
            builds.check("builds", Texts { count: MAX_JOBS, bytes: MAX_IMAGE })?;
            ignored.check("ignored", Texts { count: MAX_LABELS, bytes: MAX_LABEL })?;
        }
        variables.check("variables", Texts { count: MAX_STACK_VARIABLES, bytes: MAX_SECRET_BYTES })?;
        replaced_variables
            .check("replaced_variables", Texts { count: 2 * MAX_VARIABLES, bytes: MAX_PATH })?;
        edits.check("edits", MAX_EDITS)?;
        items("secrets", secrets.len(), MAX_JOBS)?;
        for (name, value) in secrets {
            name.check("secrets", MAX_SECRET_NAME)?;
            value.check(&format!("secrets.{name}"), Base64 { bytes: MAX_SECRET_BYTES })?;
        }
        replaced.check("replaced", Texts { count: MAX_JOBS, bytes: MAX_NAME })
    }
}

impl Bounded<usize> for StackVariable {
    fn check(&self, field: &str, bytes: usize) -> Checked {
        let StackVariable { value, origin: _, by } = self;
        value.check(field, bytes)?;
        by.check(field, MAX_USER)
    }
}

impl Bounded for Edit {
    fn check(&self, field: &str, (): ()) -> Checked {
        let Edit { job, path, value, by, release: _ } = self;
        job.check(field, MAX_NAME)?;
        path.check(field, Texts { count: MAX_EDIT_DEPTH, bytes: MAX_LABEL })?;
        by.check(field, MAX_USER)?;
        check_limit(field, text_bytes(value), "bytes", MAX_DOCUMENT_BYTES)
    }
}
