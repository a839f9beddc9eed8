//! The Compose files and variables of stacks, and the releases that the cell makes from them.

use std::collections::BTreeMap;

use api::{
    Secret, calls,
    documents::{
        change::SubmittedAll,
        sources::{StackPlan, StackSource},
    },
};
use model::error::Refusal;

use crate::route::{Context, Route, route};

pub(super) fn routes() -> Vec<Route> {
    vec![
        route!(GET "/v1/stacks/{owner}/{name}/source", "Shows the Compose files of a stack", (
            /// Shows the files of this release instead of the current ones.
            release: Option<u64>,
        ) -> StackSource, |c| {
            check_not_read_only(c, "read the source of a stack")?;
            calls::ShowSource { stack: c.job()?, release }
        }),
        Route::get::<calls::ListVariables>("/v1/stacks/{owner}/{name}/variables").shows_env_to_page(),
        route!(POST "/v1/stacks/{owner}/{name}/plan", "Shows what a change of a stack would do, and changes nothing", (
            /// The new values of variables, by name.
            set: Option<BTreeMap<String, Secret>>,
            /// The names of the variables to remove.
            remove: Option<Vec<String>>,
            /// The new texts of Compose files, by their paths in the stack's source.
            files: Option<BTreeMap<String, String>>,
            /// Fails unless this is the number of the stack's latest release, or 0 for a new stack.
            read: Option<u64>,
        ) -> StackPlan, |c| {
            check_not_read_only(c, "plan a change of a stack")?;
            calls::PlanStack {
                stack: c.job()?,
                set: set.unwrap_or_default(),
                remove: remove.unwrap_or_default(),
                files: files.unwrap_or_default(),
                read,
            }
        })
        .for_page(),
        route!(POST "/v1/stacks/{owner}/{name}/change", "Creates a stack, or releases it with other variables or Compose files", (
            /// The new values of variables, by name.
            set: Option<BTreeMap<String, Secret>>,
            /// The names of the variables to remove.
            remove: Option<Vec<String>>,
            /// The new texts of Compose files, by their paths in the stack's source.
            files: Option<BTreeMap<String, String>>,
            /// Rejects the change unless this is the number of the stack's latest release, or 0 for a new stack.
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

/// The source may contain passwords, and a plan would tell whether the caller has guessed a hidden value.
fn check_not_read_only(context: &Context, action: &str) -> Result<(), Refusal> {
    if !context.client.is_read_only() {
        return Ok(());
    }
    let hint = "use the command line, or a key that is not read-only";
    Err(Refusal::denied(format!("a read-only key may not {action}"), hint))
}
