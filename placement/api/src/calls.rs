//! The calls that clients can make, grouped by feature.
//!
//! Each call is a struct with one declaration, which names its response, its bounds, the right that it needs, its audit entry
//! and the node that handles it. `calls/declaration.rs` explains the syntax. The agent implements a handler for each struct, and
//! does not compile while one is missing.
//!
//! On the wire a call is `{"FEATURE": {"CALL": {FIELDS}}}`, so moving a call to another feature changes the protocol.

mod access;
mod alerts;
mod backups;
mod builds;
mod cell;
mod copies;
mod declaration;
mod explain;
mod following;
mod images;
mod jobs;
mod nodes;
mod observe;
mod operations;
pub mod route;
mod secrets;
mod sources;
mod stacks;
mod tasks;
mod volumes;

use std::any::Any;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::{
    access::*,
    alerts::*,
    backups::*,
    builds::*,
    cell::*,
    copies::*,
    declaration::{
        Accept, Declaration, FieldSource, FieldVisitor, Metadata, NamedImages, Rules, Visit, Visitor,
    },
    explain::*,
    following::*,
    images::*,
    jobs::*,
    nodes::*,
    observe::*,
    operations::*,
    secrets::*,
    sources::*,
    stacks::*,
    tasks::*,
    volumes::*,
};
use crate::access::{Action, Need, Verb};

macro_rules! features {
    ($($feature:ident($group:ident),)*) => {
        /// Any call. Each call's struct converts into it.
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
        #[serde(rename_all = "snake_case")]
        pub enum Call {
            $($feature($group),)*
        }

        impl Call {
            /// What the declaration says about this call.
            pub fn rules(&self) -> &dyn Rules {
                match self {
                    $(Call::$feature(call) => call.rules(),)*
                }
            }

            fn rules_mut(&mut self) -> &mut dyn Rules {
                match self {
                    $(Call::$feature(call) => call.rules_mut(),)*
                }
            }
        }

        impl<V: Visitor> Accept<V> for Call where $($group: Accept<V>,)* {
            fn accept(self, visitor: V) -> V::Output {
                match self {
                    $(Call::$feature(call) => call.accept(visitor),)*
                }
            }
        }

        $(impl From<$group> for Call {
            fn from(call: $group) -> Call {
                Call::$feature(call)
            }
        })*

        /// The metadata of all calls, in the order of their declarations.
        pub fn all() -> impl Iterator<Item = &'static Metadata> {
            [$($group::ALL),*].into_iter().flatten()
        }
    };
}

features! {
    Jobs(JobsCall),
    Stacks(StacksCall),
    Operations(OperationsCall),
    Tasks(TasksCall),
    Explain(ExplainCall),
    Observe(ObserveCall),
    Nodes(NodesCall),
    Cell(CellCall),
    Access(AccessCall),
    Images(ImagesCall),
    Builds(BuildsCall),
    Volumes(VolumesCall),
    Backups(BackupsCall),
    Secrets(SecretsCall),
    Sources(SourcesCall),
    Copies(CopiesCall),
    Following(FollowingCall),
    Alerts(AlertsCall),
}

impl Call {
    /// The parts of the declaration that do not depend on the call's fields.
    pub fn metadata(&self) -> &'static Metadata {
        self.rules().metadata()
    }

    /// What the access check and the audit log see when `user` makes this call.
    pub fn action(&self, user: &str) -> Action {
        self.rules().describe(Action::new(self.metadata().verb, user))
    }

    /// Whether this call is a `C`.
    pub fn is<C: Declaration>(&self) -> bool {
        let call: &dyn Any = self.rules();
        call.is::<C>()
    }

    /// The call's struct, if it is a `C`.
    pub fn downcast_mut<C: Declaration>(&mut self) -> Option<&mut C> {
        let call: &mut dyn Any = self.rules_mut();
        call.downcast_mut()
    }
}

/// The verbs of all calls, without duplicates.
pub fn verbs() -> Vec<Verb> {
    let mut verbs = Vec::new();
    for verb in all().flat_map(|call| [&call.verb].into_iter().chain(call.other_verbs)) {
        if !verbs.contains(verb) {
            verbs.push(*verb);
        }
    }
    verbs
}

/// Who may use which verbs, for `covey user grant --help` and docs/limits.md.
pub fn access_table() -> [(&'static str, Vec<String>); 5] {
    let names = |need: Need| {
        let mut names: Vec<String> = Vec::new();
        for command in verbs().into_iter().filter(|verb| verb.need() == need).map(Verb::command) {
            if !names.contains(&command) {
                names.push(command);
            }
        }
        names
    };
    [
        ("every user", names(Need::Login)),
        ("the job's owner, jobs:OWNER, admin.jobs, read.jobs, admins", names(Need::Read)),
        ("the job's owner, jobs:OWNER, admin.jobs, admins", names(Need::Change)),
        ("admins", names(Need::Admin)),
        ("root on the node", names(Need::Local)),
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_verb_needs_the_same_right_in_every_call() {
        let names: BTreeSet<&str> = verbs().into_iter().map(Verb::name).collect();
        assert_eq!(names.len(), verbs().len());
    }

    /// A read-only key may use every verb that is audited only when it is denied.
    #[test]
    fn every_change_is_audited() {
        for call in all().filter(|call| call.route == route::Kind::Change) {
            for verb in [&call.verb].into_iter().chain(call.other_verbs) {
                assert_ne!(verb.audited(), crate::access::Audited::IfDenied, "{}", call.name);
            }
        }
    }
}
