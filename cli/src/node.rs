//! The commands that need the agent's code. The client parses their arguments, and calls them through [`Runtime`].

mod agent;
mod config_error;
mod dev;
mod install;

use std::{ffi::OsString, path::PathBuf};

use api::{MoreOf, WhatIfCall, documents::Single};
use cli::{
    args::nodes::{
        agent::Agent,
        install::{Init, Join},
    },
    commands::block_on,
    failure::Failure,
    output::Output,
    runtime::Runtime,
};
use model::error::Refusal;
use placement::whatif::{More, WhatIf};
use wire::snapshot::CellSnapshot;

pub(crate) struct Linux;

impl Runtime for Linux {
    fn agent(&self, args: Agent, socket: Option<PathBuf>) -> Result<(), Failure> {
        agent::agent(args, socket)
    }

    fn dev(&self, socket: Option<PathBuf>, out: &Output) -> Result<(), Failure> {
        dev::dev(socket, out)
    }

    fn init(&self, args: Init, out: &Output) -> Result<(), Failure> {
        block_on(install::init(args, out))?
    }

    fn join(&self, args: Join, out: &Output) -> Result<(), Failure> {
        block_on(install::join(args, out))?
    }

    fn package(&self, step: &[OsString]) -> Result<(), Failure> {
        install::package::run(step)
    }

    fn whatif_on_snapshot(
        &self,
        snapshot: CellSnapshot,
        call: Option<WhatIfCall>,
    ) -> Result<Single<WhatIf>, Refusal> {
        ::agent::whatif_on_snapshot(snapshot, call)
    }

    fn more_on_snapshot(&self, snapshot: CellSnapshot, of: &MoreOf) -> Result<Single<More>, Refusal> {
        ::agent::more_on_snapshot(snapshot, of)
    }

    fn binary(&self) -> Result<PathBuf, Failure> {
        agent::exe()
    }

    fn ledger_level(&self) -> u32 {
        agent_control::upgrades::stamped_level()
    }
}

#[cfg(test)]
mod tests {
    /// Neither of the two crates may depend on the other.
    #[test]
    fn clients_and_the_container_runtime_agree_on_the_supervisor() {
        assert_eq!(api::SUPERVISOR_PATH, oci::supervisor::PATH);
        assert_eq!(api::SUPERVISOR_HOLD, oci::supervisor::HOLD);
    }
}
