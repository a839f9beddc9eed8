//! The table of verbs, and who may use them. The agent decides by it. `covey grant --help`, docs/security.md and the test of all
//! identities with all verbs are made from it. `action` finds the verb of a call: a new call does not compile until it has one.

mod action;

pub use action::Action;

/// What a verb needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// A login. Answers leave out what the user may not read.
    Login,
    /// The right to see what the owner's jobs contain: environment, commands, logs and versions.
    Read,
    /// The right to change the owner's jobs.
    Change,
    /// The role admin.
    Admin,
    /// A client on the node: the agent reads a file for it, or acts without the cell.
    Local,
}

/// When a request is written to the audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audited {
    /// It changes nothing.
    IfDenied,
    /// With its result.
    AtEnd,
    /// It may take any time, or end the agent.
    AtStart,
}

macro_rules! verbs {
    ($($verb:ident: $name:literal, $need:ident, $audited:ident;)*) => {
        /// What a request asks for.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Verb { $($verb),* }

        impl Verb {
            /// In the order of the table.
            pub const ALL: &[Verb] = &[$(Verb::$verb),*];

            /// As on the command line.
            pub fn name(self) -> &'static str {
                match self { $(Verb::$verb => $name),* }
            }

            /// Who may use it.
            pub fn need(self) -> Need {
                match self { $(Verb::$verb => Need::$need),* }
            }

            /// When it is written to the audit log.
            pub fn audited(self) -> Audited {
                match self { $(Verb::$verb => Audited::$audited),* }
            }
        }
    };
}

verbs! {
    Nodes: "nodes", Login, IfDenied;
    Jobs: "jobs", Login, IfDenied;
    Job: "job", Login, IfDenied;
    Tasks: "tasks", Login, IfDenied;
    Task: "task", Login, IfDenied;
    Why: "why", Login, IfDenied;
    WhatIf: "whatif", Login, IfDenied;
    Events: "events", Login, IfDenied;
    Endpoints: "endpoints", Login, IfDenied;
    Usage: "usage", Login, IfDenied;
    Sql: "sql", Login, IfDenied;
    Export: "export", Login, IfDenied;
    Top: "top", Login, IfDenied;
    Advise: "advise", Login, IfDenied;
    Doctor: "doctor", Login, IfDenied;
    UpgradeStatus: "upgrade --status", Login, IfDenied;
    Cell: "cell", Login, IfDenied;
    UserLs: "user ls", Login, IfDenied;
    QuotaLs: "quota ls", Login, IfDenied;
    ImageLs: "image ls", Login, IfDenied;
    VolumeLs: "volume ls", Login, IfDenied;
    SecretLs: "secret ls", Login, IfDenied;
    AlertLs: "alert ls", Login, IfDenied;
    ImagePull: "image pull", Login, AtEnd;
    ImageUpload: "image upload", Login, AtEnd;
    UiKey: "ui --on-node", Login, AtEnd;
    UiEnd: "ui --end", Login, AtEnd;
    History: "history", Read, IfDenied;
    Diff: "diff", Read, IfDenied;
    WhatIfMore: "whatif more", Read, IfDenied;
    Logs: "logs", Read, IfDenied;
    VolumeBackups: "volume backups", Read, IfDenied;
    Metrics: "metrics", Read, IfDenied;
    Watch: "run --wait", Read, IfDenied;
    Run: "run", Change, AtEnd;
    WhatIfRun: "whatif run", Change, IfDenied;
    Stop: "stop", Change, AtEnd;
    Restart: "restart", Change, AtEnd;
    Scale: "scale", Change, AtEnd;
    Rm: "rm", Change, AtEnd;
    Trigger: "trigger", Change, AtEnd;
    Pause: "pause", Change, AtEnd;
    Resume: "resume", Change, AtEnd;
    Promote: "promote", Change, AtEnd;
    Abort: "abort", Change, AtEnd;
    Rollback: "rollback", Change, AtEnd;
    Exec: "exec", Change, AtStart;
    Cp: "cp", Change, AtStart;
    PortForward: "port-forward", Change, AtStart;
    VolumeRm: "volume rm", Change, AtEnd;
    VolumeStartEmpty: "volume start-empty", Change, AtEnd;
    VolumeRename: "volume rename", Change, AtEnd;
    VolumeBackup: "volume backup", Change, AtStart;
    VolumeRestore: "volume restore", Change, AtStart;
    VolumeMove: "volume move", Change, AtStart;
    VolumeFiles: "volume files", Change, AtEnd;
    VolumeRmFiles: "volume rm-files", Change, AtEnd;
    SecretSet: "secret set", Change, AtEnd;
    SecretRm: "secret rm", Change, AtEnd;
    AlertSet: "alert set", Change, AtEnd;
    AlertRm: "alert rm", Change, AtEnd;
    Audit: "audit", Admin, IfDenied;
    SnapshotSave: "snapshot save", Admin, AtStart;
    SnapshotLs: "snapshot ls", Admin, IfDenied;
    SnapshotShow: "snapshot show", Admin, AtStart;
    SnapshotRestore: "snapshot restore", Admin, AtEnd;
    SnapshotSchedule: "snapshot schedule", Admin, AtEnd;
    StoreShow: "volume store show", Admin, IfDenied;
    StoreSet: "volume store set", Admin, AtEnd;
    StoreRm: "volume store rm", Admin, AtEnd;
    TokenLs: "token ls", Admin, IfDenied;
    Token: "token", Admin, AtEnd;
    TokenRm: "token rm", Admin, AtEnd;
    Grant: "grant", Admin, AtEnd;
    UserRm: "user rm", Admin, AtEnd;
    QuotaSet: "quota set", Admin, AtEnd;
    QuotaRm: "quota rm", Admin, AtEnd;
    QuotaBounds: "quota bounds", Admin, AtEnd;
    CellSet: "cell set", Admin, AtEnd;
    CellRotate: "cell rotate", Admin, AtEnd;
    Freeze: "freeze", Admin, AtEnd;
    Thaw: "thaw", Admin, AtEnd;
    ReceiverSet: "alert set (receivers)", Admin, AtEnd;
    ReceiverRm: "alert rm --receiver", Admin, AtEnd;
    Label: "label", Admin, AtEnd;
    Drain: "drain", Admin, AtEnd;
    Undrain: "undrain", Admin, AtEnd;
    NodeRm: "node rm", Admin, AtEnd;
    NodePrune: "node prune", Admin, AtEnd;
    NodePromote: "node promote", Admin, AtEnd;
    NodeDemote: "node demote", Admin, AtEnd;
    NodeCapacity: "node capacity", Admin, AtEnd;
    Leave: "leave", Admin, AtStart;
    Recover: "recover", Admin, AtEnd;
    Upgrade: "upgrade", Admin, AtEnd;
    ImageRm: "image rm", Admin, AtEnd;
    ImagePrune: "image prune", Admin, AtEnd;
    ImageLogin: "image login", Admin, AtEnd;
    ImageLogout: "image logout", Admin, AtEnd;
    StopHere: "stop --here", Local, AtEnd;
    NodeShutdown: "node shutdown", Local, AtStart;
    ImageLoad: "image load", Local, AtEnd;
    FileImage: "run file://", Local, AtEnd;
}

impl Verb {
    /// Whether a task with an identity may use it, if it has what the verb needs. A key would outlive the task. The names of images
    /// and the rules of alerts count for jobs with more rights than it has.
    pub fn is_for_tasks(self) -> bool {
        use Verb::{AlertRm, AlertSet, ImagePull, ImageUpload, UiEnd, UiKey};
        !matches!(self.need(), Need::Admin | Need::Local)
            && !matches!(self, UiKey | UiEnd | ImagePull | ImageUpload | AlertSet | AlertRm)
    }
}

/// The table for people: who may, and the names of the verbs.
pub fn table() -> [(&'static str, Vec<&'static str>); 5] {
    let names = |need| Verb::ALL.iter().filter(|verb| verb.need() == need).map(|verb| verb.name()).collect();
    [
        ("every user", names(Need::Login)),
        ("the job's owner, jobs:OWNER, admin.jobs, read.jobs, admins", names(Need::Read)),
        ("the job's owner, jobs:OWNER, admin.jobs, admins", names(Need::Change)),
        ("admins", names(Need::Admin)),
        ("root on the node", names(Need::Local)),
    ]
}
