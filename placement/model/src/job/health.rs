//! Health checks of a running task. Its node runs them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A periodic check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Health {
    #[serde(flatten)]
    pub probe: Probe,
    pub interval_ms: u64,
    pub timeout_ms: u64,
    /// Number of consecutive failures that make the task unhealthy.
    pub failures: u32,
    /// Start period: failures before the first success do not count until it has passed.
    pub start_ms: u64,
    /// The longest time between two checks during the start period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_interval_ms: Option<u64>,
}

/// The probe of a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum Probe {
    /// `GET http://ADDRESS:PORT/PATH`: 200 to 399 is healthy.
    Http {
        /// Path, with the leading slash.
        http: String,
        /// Name of one of the task's ports.
        port: String,
        /// The `Host` header. Defaults to `ADDRESS:PORT`.
        #[serde(skip_serializing_if = "Option::is_none")]
        host: Option<String>,
    },
    /// Healthy if the port accepts a connection.
    Tcp {
        /// Name of one of the task's ports.
        tcp: String,
    },
    /// Healthy if this command, run in the task's container, exits with 0.
    Command { command: Vec<String> },
}

impl Health {
    /// The name of the port that is checked. None for commands.
    pub fn port(&self) -> Option<&str> {
        match &self.probe {
            Probe::Http { port, .. } | Probe::Tcp { tcp: port } => Some(port),
            Probe::Command { .. } => None,
        }
    }
}

/// The kinds of health checks, all of which are optional. Each displays as its key in the job file.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::Display, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Check {
    /// Liveness: the task is restarted when it fails.
    #[strum(to_string = "health")]
    Live,
    /// Readiness: while it fails, the task counts as not ready.
    Ready,
}

impl Check {
    /// Every kind of check.
    pub const ALL: [Check; 2] = [Check::Live, Check::Ready];
}
