//! The cell, its nodes and their images.

use std::collections::BTreeMap;

use api::{
    EventRecord, EventsCall, MoreOf, Secret, WhatIfCall,
    calls::{self, WorkerChange},
    documents::{
        List, Single,
        backups::SnapshotPart,
        cell::{Cell, freeze::FreezeChanged, recovery::Recovered, rotation::Rotation},
        doctor::Doctor,
        images::{Image, ImageRemoved, ImagesPruned, RegistryLogin},
        node::{Drained, Labelled, Left, LogLevel, LogLevelSet, Node, Pruned, Removed, RoleChanged},
        usage::{Top, Usage},
        whatif::{More, WhatIf},
        why::Fit,
    },
    observe::{
        series::{PastUsage, Series, SeriesCall, Span, UsageSinceCall},
        sql::{ExportPart, SqlAnswer, SqlCall, SqlCatalog},
        usage::UsageBy,
    },
    recovery::RecoverCall,
    rotation::{DEFAULT_GRACE_MS, RotateCall},
};
use ledger::{DomainSettings, LogSettings, NodeLossSettings};
use model::{job::Band, network::Ipv4Net, resources::Resources};

use crate::{
    input::{JobFile, JobText},
    route::{Route, route},
};

pub(super) fn reads() -> Vec<Route> {
    vec![
        route!(GET "/v1/cell", "Describes the cell", () -> Single<Cell>, |_| calls::ShowCell {}),
        route!(GET "/v1/cell/rotation", "Shows the latest rotation of the cell's authority", () -> Rotation,
            |_| calls::ShowRotation { wait_for: None }),
        route!(GET "/v1/cell/propagation", "Lists the nodes that have not applied all changes yet", (
            /// The `index` of an earlier response. Later changes are then ignored.
            index: Option<u64>,
        ) -> api::documents::cell::propagation::Propagation, |_| calls::ShowPropagation { index, secret: None, renamed: None }),
        route!(GET "/v1/nodes", "Lists nodes", () -> List<Node>, |_| calls::ListNodes {}),
        route!(GET "/v1/doctor", "Checks all nodes for problems", () -> Doctor, |_| calls::Diagnose {}),
        route!(GET "/v1/snapshot", "Streams a new snapshot, as `covey cell snapshot save` writes it", () -> SnapshotPart,
            |_| calls::SaveSnapshot {})
        .streams()
        .not_for_page(),
        route!(GET "/v1/top", "Shows usage by nodes, bands and tasks", () -> Top, |_| calls::ShowTop {}),
        route!(GET "/v1/usage", "Shows requests, reservations and usage", (by: UsageBy = UsageBy::Band) -> Usage,
            |_| calls::ShowUsage { by }),
        route!(GET "/v1/usage/past", "Shows the usage since a time, from the history",
            (by: UsageBy = UsageBy::Band, since_ms: u64) -> PastUsage,
            |_| calls::ShowPastUsage { query: UsageSinceCall { by, since_ms } }),
        route!(POST "/v1/sql", "Runs a read-only SQL query on the history", (
            /// One `select`, in the dialect of SQLite.
            sql: String,
            /// The default is 10 s, the maximum 10 minutes.
            timeout_ms: Option<u64>,
        ) -> SqlAnswer, |_| calls::Sql { statement: SqlCall { sql, timeout_ms } })
        .for_page(),
        route!(GET "/v1/sql/tables", "Lists the tables of the history, and examples", () -> SqlCatalog,
            |_| calls::ListTables {}),
        route!(GET "/v1/export", "Streams all rows of an SQL query", (sql: String) -> ExportPart,
            |_| calls::Export { statement: SqlCall { sql, timeout_ms: None } })
        .streams()
        .not_for_page(),
        route!(GET "/v1/series", "Shows the usage of the cell, a band, a node, a job or a task over time", (
            span: Span = Span::Hour,
            band: Option<Band>, node: Option<String>, job: Option<JobText>, index: Option<u32>,
        ) -> Series, |_| calls::ShowSeries { query: SeriesCall { span, band, node, job: job.map(Into::into), index } }),
        route!(GET "/v1/events", "Lists events, oldest first", (
            job: Option<JobText>,
            /// With `job`, returns only the events of this task and of the job as a whole.
            index: Option<u32>,
            /// Returns only events recorded by this node.
            node: Option<String>,
            /// Returns only events recorded by or about this node.
            about: Option<String>,
            kind: Option<String>, since_ms: Option<u64>, until_ms: Option<u64>,
            /// Returns at most this many of the newest past events.
            last: Option<u32>,
        ) -> List<EventRecord>, |c| {
            let job = job.map(Into::into);
            let follow = c.follow;
            calls::ListEvents { filter: EventsCall { job, index, node, about, kind, since_ms, until_ms, last, follow } }
        })
        .follows::<EventRecord>(),
    ]
}

pub(super) fn whatif() -> Vec<Route> {
    vec![
        route!(GET "/v1/fit", "Lists the largest tasks that would be placed", () -> List<Fit>, |_| calls::ListFits {}),
        route!(GET "/v1/whatif/crash", "Shows what would happen if nodes failed", (
            /// Node names, or `LABEL=VALUE` selectors.
            nodes: Vec<String>,
        ) -> Single<WhatIf>, |_| calls::Predict { change: WhatIfCall::Crash { nodes } }),
        route!(GET "/v1/whatif/drain", "Shows what would happen if nodes were drained", (
            /// Node names, or `LABEL=VALUE` selectors.
            nodes: Vec<String>,
        ) -> Single<WhatIf>, |_| calls::Predict { change: WhatIfCall::Drain { nodes } }),
        route!(POST "/v1/whatif/add", "Shows what would happen if nodes joined", (
            count: u32 = 1,
            /// The node from which unspecified values are copied. By default, they match most existing nodes.
            like: Option<String>,
            capacity: Resources = Resources::default(),
            labels: Option<BTreeMap<String, String>>,
        ) -> Single<WhatIf>,
            |_| calls::Predict { change: WhatIfCall::Add { count, like, capacity, labels: labels.unwrap_or_default() } })
        .for_page(),
        route!(POST "/v1/whatif/run", "Shows what would happen if jobs were submitted",
            (documents: Vec<JobFile>, owner: Option<String>) -> Single<WhatIf>, |_| {
            let documents = documents.into_iter().map(Into::into).collect();
            calls::Predict { change: WhatIfCall::Run { documents, owner } }
        }),
        route!(POST "/v1/whatif/more", "Shows how many tasks of a new job would fit",
            (document: JobFile, owner: Option<String>) -> Single<More>,
            |_| calls::PredictMore { of: MoreOf::New { document: document.into(), owner } }),
        route!(GET "/v1/jobs/{owner}/{name}/more", "Shows how many more tasks of a job would fit",
            () -> Single<More>, |c| calls::PredictMore { of: MoreOf::Existing { job: c.job()? } }),
    ]
}

pub(super) fn changes() -> Vec<Route> {
    vec![
        route!(POST "/v1/cell", "Changes settings of the cell", (
            lost_after_ms: Option<u64>,
            /// The private /16 network from which tasks get their addresses.
            range: Option<Ipv4Net>,
            brake_nodes: Option<u32>, brake_rate: Option<u32>, rebalance_after_ms: Option<u64>,
            /// The delay before automatic recovery. 0 disables it.
            recover_after_ms: Option<u64>,
            /// For `acme`, `acme_ca` and `proxy_image`, an empty string restores the default. `acme_ca` is in
            /// PEM format.
            acme: Option<String>, acme_ca: Option<String>, proxy_image: Option<String>,
            /// The networks of the CDNs or load balancers in front of the proxy, separated by commas.
            trusted_proxies: Option<String>,
            /// The URL of an OTLP receiver for the logs of all tasks. An empty string turns forwarding off.
            logs: Option<String>,
            /// The name of a secret with the HTTP headers for that receiver.
            logs_headers: Option<String>,
        ) -> Cell, |_| {
            let node_loss = NodeLossSettings { brake_nodes, brake_rate, rebalance_after_ms, recover_after_ms };
            let domains = DomainSettings { acme, acme_ca, proxy_image, trusted_proxies };
            let logs = LogSettings { logs, logs_headers };
            calls::SetCell { lost_after_ms, range, node_loss, domains, logs }
        }),
        route!(POST "/v1/cell/freeze", "Suspends the placer's automatic actions", (
            /// How long the freeze lasts. If omitted, it lasts until the cell is thawed.
            for_ms: Option<u64>,
        ) -> FreezeChanged, |_| calls::Freeze { for_ms }),
        route!(POST "/v1/cell/thaw", "Ends the freeze", () -> FreezeChanged, |_| calls::Thaw {}),
        route!(POST "/v1/cell/rotation", "Starts a rotation of the cell's certificate authority", (
            /// How long users have to obtain their new certificates.
            grace_ms: u64 = DEFAULT_GRACE_MS,
        ) -> Rotation, |_| calls::Rotate { step: RotateCall::Start { grace_ms } }),
        route!(POST "/v1/cell/rotation/finish", "Ends the grace period of the rotation", () -> Rotation,
            |_| calls::Rotate { step: RotateCall::Finish }),
        route!(POST "/v1/nodes/{node}/drain", "Drains a node, which moves its tasks to other nodes", (
            /// Tasks that have not moved after this time are stopped.
            deadline_ms: Option<u64>,
        ) -> Drained, |c| calls::Drain { node: c.path("node")?, on: true, leaves: false, deadline_ms })
        .with_whatif(),
        route!(POST "/v1/nodes/{node}/undrain", "Ends a drain, so that the node accepts tasks again", () -> Drained,
            |c| calls::Drain { node: c.path("node")?, on: false, leaves: false, deadline_ms: None })
        .with_whatif(),
        route!(POST "/v1/nodes/{node}/labels", "Sets labels of a node; null removes one",
            (labels: BTreeMap<String, Option<String>>) -> Labelled,
            |c| calls::Label { node: c.path("node")?, labels })
        .with_whatif(),
        route!(POST "/v1/nodes/{node}/promote", "Promotes a worker to a full node", () -> RoleChanged,
            |c| calls::ChangeWorker { node: c.path("node")?, change: WorkerChange::Promote }),
        route!(POST "/v1/nodes/{node}/demote", "Demotes a full node to a worker", () -> RoleChanged,
            |c| calls::ChangeWorker { node: c.path("node")?, change: WorkerChange::Demote }),
        route!(POST "/v1/nodes/{node}/capacity", "Sets the maximum capacity of a worker", (capacity: Resources) -> RoleChanged,
            |c| calls::ChangeWorker { node: c.path("node")?, change: WorkerChange::Capacity(capacity) }),
        route!(POST "/v1/nodes/{node}/prune", "Stops orphaned containers on a node's host", () -> Pruned,
            |c| calls::PruneNode { node: c.path("node")? }),
        route!(POST "/v1/nodes/{node}/log-level", "Changes the log level of a node's agent for 30 minutes", (level: LogLevel) -> LogLevelSet,
            |c| calls::SetLogLevel { node: c.path("node")?, level }),
        route!(DELETE "/v1/nodes/{node}", "Permanently removes a node that is gone", (
            /// Removes the node even if it is alive.
            force: bool = false,
        ) -> Removed, |c| calls::RemoveNode { node: c.path("node")?, leaves: false, force }),
        route!(POST "/v1/cell/recover", "Replaces a lost majority of voters with this node", (
            /// Nodes that are known to be off.
            off: Option<Vec<String>>,
            /// Creates a new certificate authority if no responding node has the current one.
            new_authority: bool = false,
        ) -> Recovered,
            |c| calls::Recover { options: RecoverCall { dry_run: c.dry_run, off: off.unwrap_or_default(), new_authority } })
        .dry_run::<Recovered>(),
        route!(POST "/v1/recovery", "After a recovery: declares nodes off, or adopts or drops held changes",
            (verb: api::recovery::Resolution, names: Vec<String>, all: bool = false) -> api::documents::cell::recovery::Resolved,
            |_| calls::Resolve { verb, names, all }),
        route!(POST "/v1/leave", "Drains and removes the node that receives the request", (deadline_ms: Option<u64>) -> Left,
            |_| calls::Leave { deadline_ms }),
    ]
}

pub(super) fn images() -> Vec<Route> {
    vec![
        route!(GET "/v1/images", "Lists images", () -> List<Image>, |_| calls::ListImages {}),
        route!(GET "/v1/images/ports", "Lists the ports that an image exposes", (reference: String)
            -> api::documents::images::ImagePorts, |_| calls::InspectImage { reference }),
        route!(DELETE "/v1/images", "Removes an image", (reference: String) -> ImageRemoved,
            |_| calls::RemoveImage { reference }),
        route!(POST "/v1/images/pull", "Fetches an image", (reference: String) -> List<Image>,
            |_| calls::PullImage { reference }),
        route!(POST "/v1/images/load", "Loads an image from a path on the node; requires root on that node",
            (path: String, name: Option<String>) -> List<Image>, |_| calls::LoadImage { path, name }),
        route!(POST "/v1/images/prune", "Removes images that were unused for the given time",
            (unused_ms: u64 = 0, loaded: bool = false) -> ImagesPruned, |_| calls::PruneImages { unused_ms, loaded }),
        route!(POST "/v1/registries/{registry}", "Stores credentials for a registry",
            (user: String, password: String) -> RegistryLogin,
            |c| calls::LogInToRegistry { registry: c.path("registry")?, user, password: Secret(password) }),
        route!(DELETE "/v1/registries/{registry}", "Removes the credentials for a registry", () -> RegistryLogin,
            |c| calls::LogOutOfRegistry { registry: c.path("registry")? }),
    ]
}
