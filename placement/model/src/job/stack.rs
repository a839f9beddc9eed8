//! Published ports and start dependencies for the jobs of a stack (docs/compose.md).

use std::{fmt, net::Ipv4Addr, str::FromStr};

use derive_more::Display;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The label that a job gets from its key `stack`.
pub const STACK_LABEL: &str = "stack";

/// The state that a dependency must have reached. Each variant implies the earlier ones. The display text
/// completes "waits until db …".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema, Display)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// At least one task of the job is running, or cannot run again because its volumes are unavailable.
    #[display("has started")]
    Started,
    /// At least one task of the job is ready.
    #[display("is ready")]
    Ready,
    /// All tasks of a batch job have succeeded.
    #[display("has succeeded")]
    Succeeded,
}

/// A port on every node that forwards to the job: `[[ADDRESS:][PORT]:]TARGET[/udp]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Published {
    /// The port on the nodes. In a job, 0 asks the cell to choose one (see `JobRecord::published`).
    pub port: u16,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub udp: bool,
    /// The node address to listen on, or `None` for all addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<&str>")]
    pub address: Option<Ipv4Addr>,
    /// The port of the job to which connections are forwarded.
    pub target: u16,
}

impl Published {
    /// Whether only a node's own programs can connect to the port.
    pub fn is_local(&self) -> bool {
        self.address.is_some_and(|address| address.is_loopback())
    }

    /// Whether the job leaves the choice of the port to the cell.
    pub fn wants_free_port(&self) -> bool {
        self.port == 0
    }

    /// Returns the entry as it is written in `publish`, such as `127.0.0.1:8080:80/udp`.
    pub fn mapping(&self) -> String {
        let address = self.address.map(|address| format!("{address}:")).unwrap_or_default();
        format!("{address}{}:{}{}", self.port, self.target, if self.udp { "/udp" } else { "" })
    }

    /// Returns the port and protocol. Only one job in the cell can publish each combination.
    pub fn key(&self) -> (u16, bool) {
        (self.port, self.udp)
    }
}

impl fmt::Display for Published {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(address) = self.address {
            write!(f, "{address}:")?;
        }
        write!(f, "{}{}", self.port, if self.udp { "/udp" } else { "" })
    }
}

impl FromStr for Published {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, &'static str> {
        const FORM: &str = "it must be PORT:TARGET or TARGET, with ports from 1 to 65535";
        let (text, udp) = match text.split_once('/') {
            None => (text, false),
            Some((text, protocol @ ("tcp" | "udp"))) => (text, protocol == "udp"),
            Some(_) => return Err("its protocol must be tcp or udp"),
        };
        let mut parts = text.rsplitn(3, ':');
        let number = |text: &str| text.parse::<u16>().ok().filter(|number| *number > 0);
        let target = parts.next().and_then(number).ok_or(FORM)?;
        let port = match parts.next() {
            None | Some("") => 0,
            Some(text) => number(text).ok_or(FORM)?,
        };
        let address = parts.next().map(str::parse::<Ipv4Addr>).transpose();
        let address = address.map_err(|_| "its address must be IPv4")?.filter(|at| !at.is_unspecified());
        if address.is_some_and(|at| at.is_loopback() && at != Ipv4Addr::LOCALHOST) {
            return Err("only 127.0.0.1 is supported as a loopback address");
        }
        Ok(Published { port, udp, address, target })
    }
}
