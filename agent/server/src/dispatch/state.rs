//! Creates the state of each group of handlers. Only the listeners and the dispatcher see all of it.

use std::sync::Arc;

use agent_control::{Control, backups::Backups, doctor::Examiner, recovery::Recovery, upgrades::Upgrades};
use agent_core::network::services::LocalServices;
use agent_images::Images;
use agent_member::{
    audit::Audit,
    handles::{Handles, node_handle::NodeHandle},
};
use agent_node::{observe::metrics::task_metrics::Scraper, runner::Containers};
use tokio::sync::{Notify, watch};

use crate::{
    builds::Builds,
    copies::Copies,
    https::Site,
    nodes::Nodes,
    observe::{cell_history::Queries, metrics::Exporter, sql::Statements},
    request::{catch_up::SharedCatchUp, context::Common, limits::Intake, pace::Pace},
    storage::images::store::Uploads,
    tasks::{Tasks, endpoints::Directory},
};

/// The components that a [`Server`] is built from.
pub struct Parts {
    pub common: Common,
    pub control: Control,
    pub audit: Audit,
    /// The HTTPS site, or `None` if this node has no HTTPS port.
    pub https: Option<Site>,
    pub containers: Arc<Containers>,
    pub scraper: Arc<Scraper>,
    /// The endpoints of all jobs, as this node knows them.
    pub local_services: watch::Receiver<LocalServices>,
    /// Notified when this node has left the cell. The agent then stops and ends all remaining containers.
    pub left: Arc<Notify>,
}

/// Owns the state of all handlers. A handler receives only the part that it names as its `State`.
pub struct Server {
    pub(crate) common: Common,
    pub(crate) control: Control,
    /// Limits the memory that tenants' requests use.
    pub(crate) intake: Intake,
    /// The same for admins, so that tenants cannot take their memory.
    pub(crate) admin_intake: Intake,
    pub(crate) pace: Pace,
    /// Updates the ledger for the requests with an unknown link or browser key.
    pub(crate) credential_catch_up: SharedCatchUp,
    pub(crate) audit: Audit,
    /// The HTTPS site, or `None` if this node has no HTTPS port.
    pub(crate) https: Option<Site>,
    pub(crate) node: NodeHandle,
    pub(crate) containers: Arc<Containers>,
    pub(crate) copies: Copies,
    pub(crate) images: Images,
    pub(crate) scraper: Arc<Scraper>,
    pub(crate) uploads: Arc<Uploads>,
    pub(crate) builds: Builds,
    pub(crate) tasks: Tasks,
    pub(crate) directory: Arc<Directory>,
    pub(crate) nodes: Nodes,
    pub(crate) queries: Arc<Queries>,
    pub(crate) statements: Statements,
    pub(crate) exporter: Arc<Exporter>,
}

impl Server {
    /// Creates the server. It accepts no connections until [`start`](crate::start()) is called.
    pub fn new(handles: &Handles, parts: Parts) -> Server {
        let Parts { common, control, audit, https, containers, scraper, local_services, left } = parts;
        let images = containers.storage.images.clone();
        let directory = Arc::new(Directory::new(handles, containers.clone(), local_services));
        let queries = Arc::new(Queries::new(handles));
        let uploads = Arc::new(Uploads::new(images.clone()));
        Server {
            intake: Intake::default(),
            admin_intake: Intake::default(),
            pace: Pace::default(),
            credential_catch_up: SharedCatchUp::default(),
            copies: Copies {
                common: common.clone(),
                backups: control.backups.clone(),
                examiner: control.examiner.clone(),
                images: images.clone(),
            },
            node: handles.node.clone(),
            builds: Builds { tasks: Tasks::new(handles, containers.clone()), uploads: uploads.clone() },
            uploads,
            tasks: Tasks::new(handles, containers.clone()),
            nodes: Nodes::new(handles, containers.tree.clone(), containers.mirrors.clone(), left),
            statements: Statements::new(queries.clone(), containers.tree.clone()),
            exporter: Arc::new(Exporter {
                common: common.clone(),
                directory: directory.clone(),
                scraper: scraper.clone(),
            }),
            common,
            control,
            audit,
            https,
            containers,
            images,
            scraper,
            directory,
            queries,
        }
    }
}

/// A type that a handler can name as its `State`.
pub(crate) trait HandlerState {
    fn select(server: &Server) -> &Self;
}

impl HandlerState for () {
    fn select(_: &Server) -> &() {
        &()
    }
}

/// Implements [`HandlerState`] for each type, given the field of [`Server`] that holds it.
macro_rules! handler_states {
    ($($state:ty => $($field:ident).+,)*) => {
        $(impl HandlerState for $state {
            fn select(server: &Server) -> &Self {
                &server.$($field).+
            }
        })*
    };
}

handler_states! {
    Arc<Containers> => containers,
    Audit => audit,
    Backups => control.backups,
    Builds => builds,
    Copies => copies,
    Directory => directory,
    Examiner => control.examiner,
    Images => images,
    NodeHandle => node,
    Nodes => nodes,
    Option<Site> => https,
    Queries => queries,
    Recovery => control.recovery,
    Scraper => scraper,
    Statements => statements,
    Tasks => tasks,
    Upgrades => control.upgrades,
    Uploads => uploads,
}
