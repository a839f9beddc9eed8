//! The Compose files and variables of stacks, and the releases that the cell makes from them.

use std::collections::BTreeMap;

use api::{
    Secret, calls,
    documents::{change::SubmittedAll, sources::StackSource},
};
use model::error::Refusal;

use crate::route::{Route, route};

pub(super) fn routes() -> Vec<Route> {
    vec![
        route!(GET "/v1/stacks/{owner}/{name}/source", "Shows the Compose files of a stack", () -> StackSource, |c| {
            if c.client.is_read_only() {
                let hint = "use the command line, or a key that is not read-only";
                return Err(Refusal::denied("a read-only key may not read the source of a stack", hint));
            }
            calls::ShowSource { stack: c.job()? }
        }),
        Route::get::<calls::ListVariables>("/v1/stacks/{owner}/{name}/variables"),
        route!(POST "/v1/stacks/{owner}/{name}/change", "Releases a stack with other variables or Compose files", (
            /// The new values of variables, by name.
            set: Option<BTreeMap<String, Secret>>,
            /// The names of the variables to remove.
            remove: Option<Vec<String>>,
            /// The new texts of Compose files, by their paths in the stack's source.
            files: Option<BTreeMap<String, String>>,
            /// Rejects the change unless this is the number of the stack's latest release.
            read: Option<u64>,
            /// Describes the release in the stack's history.
            message: Option<String>,
        ) -> SubmittedAll, |c| calls::ChangeStack {
            stack: c.job()?,
            set: set.unwrap_or_default(),
            remove: remove.unwrap_or_default(),
            files: files.unwrap_or_default(),
            read,
            message,
        })
        .for_page(),
        Route::post::<calls::RollBackStack>("/v1/stacks/{owner}/{name}/rollback").for_page(),
    ]
}
