//! Calls that show and change nodes.

use std::collections::BTreeMap;

use ledger::MAX_WORKER_RESOURCES;
use model::resources::Resources;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    declaration::calls,
    route::{Change, Direct, Read, Stream},
};
use crate::{
    WhatIfCall,
    access::{Audited, Need, Verb},
    bounds::{Bounded, Checked, LABELS, MAX_NAME, MAX_REGISTRY, NODE_NAMES, fixed_size},
    documents::{
        List,
        node::{
            Drained, Invited, Labelled, Left, LogLevel, LogLevelSet, Node, Pruned, Reached, Removed,
            RoleChanged, ShutDown,
        },
    },
    observe::summary::NodeOverview,
};

const UNDRAIN: Verb = Verb::new("undrain", Need::Admin, Audited::AtEnd);
const NODE_DEMOTE: Verb = Verb::new("node demote", Need::Admin, Audited::AtEnd);
const NODE_CAPACITY: Verb = Verb::new("node capacity", Need::Admin, Audited::AtEnd);

calls! {
    /// Calls that show and change nodes.
    pub enum NodesCall;

    /// Lists all nodes.
    pub struct ListNodes {} -> List<Node> {
        route: Read,
        verb: Verb::new("nodes", Need::Login, Audited::IfDenied),
        on_worker: |_| true,
    }

    /// Summarizes a node for the web page.
    pub struct SummarizeNode {
        /// A name or an id.
        node: String [MAX_NAME],
    } -> NodeOverview {
        route: Read,
        verb: ListNodes::VERB,
    }

    /// Contacts a machine that runs `covey join --wait`. The response comes when its agent has connected.
    pub struct Invite {
        /// `HOST:PORT`.
        address: String [MAX_REGISTRY],
    } -> Invited {
        route: Direct,
        verb: Verb::new("node invite", Need::Admin, Audited::AtStart),
        action: |call, action| action.with(&call.address),
    }

    /// Contacts members at their new addresses. The response comes when all have answered. It needs no placer.
    pub struct ReachNodes {
        /// Each is `HOST:PORT`.
        addresses: Vec<String> [NODE_NAMES],
    } -> Reached {
        route: Direct,
        verb: Verb::new("node reach", Need::Admin, Audited::AtStart),
        action: |call, action| action.each("", &call.addresses),
        on_worker: |_| true,
    }

    /// Sets labels of a node. A label without a value is removed.
    pub struct Label {
        /// A name or an id.
        node: String [MAX_NAME],
        labels: BTreeMap<String, Option<String>> [LABELS],
    } -> Labelled {
        route: Change,
        verb: Verb::new("label", Need::Admin, Audited::AtEnd),
        action: |call, action| {
            let removed = call.labels.iter().filter(|(_, value)| value.is_none());
            action.with(&call.node).fields(&call.labels).each("", removed.map(|(key, _)| format!("{key}-")))
        },
        events: ["labelled"],
        dry_run: |call| WhatIfCall::Label { node: call.node.clone(), labels: call.labels.clone() },
    }

    /// Starts or ends a drain. The response comes when the drain is committed, before the tasks have moved.
    pub struct Drain {
        /// A name or an id.
        node: String [MAX_NAME],
        /// `false` ends the drain.
        on: bool,
        /// The node itself is leaving the cell, and gives up its vote first.
        #[serde(default)]
        leaves: bool,
        /// Stops the tasks that have not moved after this time. `None` keeps an earlier deadline.
        deadline_ms: Option<u64>,
    } -> Drained {
        route: Change,
        verb: Verb::new("drain", Need::Admin, Audited::AtEnd),
        other_verbs: [UNDRAIN],
        action: |call, action| match call.on {
            true => action.with(&call.node).each("deadline_ms=", call.deadline_ms),
            false => action.using(UNDRAIN).with(&call.node),
        },
        events: ["drain", "node_drained", "undrain"],
        dry_run: |call| match call.on {
            true => WhatIfCall::Drain { nodes: vec![call.node.clone()] },
            false => WhatIfCall::Undrain { node: call.node.clone() },
        },
    }

    /// Removes a dead node from the cell for good.
    pub struct RemoveNode {
        /// A name or an id.
        node: String [MAX_NAME],
        /// The drained node removes itself, so it may still be alive.
        #[serde(default)]
        leaves: bool,
        /// Also removes a live node, for example a compromised one.
        #[serde(default)]
        force: bool,
    } -> Removed {
        route: Change,
        verb: Verb::new("node rm", Need::Admin, Audited::AtEnd),
        action: |call, action| action.with(&call.node).flag("--force", call.force),
        events: ["node_removed"],
    }

    /// Stops orphaned containers on a node's host.
    pub struct PruneNode {
        /// Defaults to the receiving node.
        node: Option<String> [MAX_NAME],
    } -> Pruned {
        route: Direct,
        verb: Verb::new("node prune", Need::Admin, Audited::AtEnd),
        action: |call, action| action.each("", &call.node),
        on_worker: |call| call.node.is_none(),
        on_removed_node: true,
    }

    /// Changes the log level of a node's agent for a limited time.
    pub struct SetLogLevel {
        /// A name or an id.
        node: String [MAX_NAME],
        level: LogLevel,
    } -> LogLevelSet {
        route: Stream<()>,
        verb: Verb::new("node log-level", Need::Admin, Audited::AtEnd),
        action: |call, action| action.with(&call.node).with(call.level),
    }

    /// Promotes or demotes a node, or sets the capacity of a worker.
    pub struct ChangeWorker {
        /// A name or an id.
        node: String [MAX_NAME],
        change: WorkerChange,
    } -> RoleChanged {
        route: Change,
        verb: Verb::new("node promote", Need::Admin, Audited::AtEnd),
        other_verbs: [NODE_DEMOTE, NODE_CAPACITY],
        action: |call, action| match &call.change {
            WorkerChange::Promote => action.with(&call.node),
            WorkerChange::Demote => action.using(NODE_DEMOTE).with(&call.node),
            WorkerChange::Capacity(capacity) => action.using(NODE_CAPACITY).with(&call.node).fields(capacity),
        },
        events: ["capacity_set", "node_demoted", "node_promoted"],
    }

    /// Drains the receiving node and removes it from the cell. Its agent exits after the response.
    pub struct Leave {
        /// Stops the tasks that have not moved after this time.
        deadline_ms: Option<u64>,
    } -> Left {
        route: Stream<()>,
        verb: Verb::new("leave", Need::Admin, Audited::AtStart),
        on_worker: |_| true,
        on_removed_node: true,
    }

    /// Stops all containers of the receiving node, because its machine is shutting down.
    pub struct ShutDownNode {} -> ShutDown {
        route: Direct,
        verb: Verb::new("node shutdown", Need::Local, Audited::AtStart),
        on_worker: |_| true,
        on_removed_node: true,
    }
}

fixed_size!(LogLevel);

/// A change of a node's role, or of a worker's capacity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WorkerChange {
    /// A worker becomes a full node.
    Promote,
    /// A full node becomes a worker.
    Demote,
    /// Caps the capacity that a worker can report. Other resources keep their caps.
    Capacity(Resources),
}

impl Bounded for WorkerChange {
    fn check(&self, _: &str, (): ()) -> Checked {
        match self {
            WorkerChange::Promote | WorkerChange::Demote => Ok(()),
            WorkerChange::Capacity(capacity) => capacity.check("capacity", MAX_WORKER_RESOURCES),
        }
    }
}
