//! `covey tasks` and `covey task`.

use std::collections::BTreeMap;

use placement::{
    ids::{Generation, Uid},
    resources::Resources,
    task::{self, Cause, ResourcePressure, State},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::OpenEnum;

/// One index of a job: its newest copy, or why there is none.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Task {
    pub job: String,
    pub owner: String,
    pub index: u32,
    /// Of the job.
    pub uid: Option<Uid>,
    /// Never goes back. None: it has not been placed yet.
    pub generation: Option<Generation>,
    pub state: OpenEnum<State>,
    /// It is `pending` because a user has stopped it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// The name of the node where it is, or was last.
    pub node: Option<String>,
    /// The container's init, as the host sees it.
    pub pid: Option<u32>,
    /// Port numbers by name.
    pub ports: BTreeMap<String, u16>,
    /// Its own address in the node's private network.
    pub address: Option<String>,
    /// The name of the alloc set in which it runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alloc: Option<String>,
    /// Restarts in place, within this generation.
    pub restarts: u32,
    /// The number of the job's version that runs, or would.
    pub version: u64,
    /// `NAME@sha256:…`.
    pub image: String,
    /// By its health checks. None: there is none, or no result yet.
    pub healthy: Option<bool>,
    /// It runs and every check of it passes.
    pub ready: bool,
    /// For how many more milliseconds it must run before it counts as settled: a service's task without health checks.
    pub settling_ms: Option<u64>,
    /// When its state last changed, RFC 3339.
    pub since: Option<String>,
    /// Why it is in this state: a sentence.
    pub reason: Option<String>,
    /// How the last run ended.
    pub exit: Option<Exit>,
    pub limit: Resources,
    pub reservation: Resources,
    pub usage: Resources,
    /// Waiting and throttling. None: not measured yet.
    pub pressure: Option<ResourcePressure>,
    /// How many of its processes the kernel killed for want of memory in the present run.
    pub oom_kills: u64,
}

/// How a run of a task ended.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Exit {
    pub code: Option<i32>,
    pub signal: Option<i32>,
    pub cause: OpenEnum<Cause>,
}

impl From<&task::Exit> for Exit {
    fn from(exit: &task::Exit) -> Exit {
        Exit { code: exit.code, signal: exit.signal, cause: exit.cause.into() }
    }
}
