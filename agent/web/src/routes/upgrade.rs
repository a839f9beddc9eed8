//! Upgrades of the agents. Only the command line starts one, since it sends the binary.

use api::{calls, documents::cell::upgrades::Upgrade, upgrades::UpgradeCall};

use crate::route::{Route, route};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get::<calls::ShowUpgrade>("/v1/upgrade"),
        route!(POST "/v1/upgrade/abort", "Aborts the upgrade of the agents", () -> Upgrade,
            |_| calls::ControlUpgrade { step: UpgradeCall::Abort }),
        route!(POST "/v1/upgrade/finish", "Raises the ledger's level; afterwards no downgrade is possible", () -> Upgrade,
            |_| calls::ControlUpgrade { step: UpgradeCall::Finish }),
    ]
}
