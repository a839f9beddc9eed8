//! Stacks and their releases.

use api::{
    calls,
    documents::{List, stack::StackSummary},
};

use crate::route::{Document, Route, route};

pub(super) fn routes() -> Vec<Route> {
    vec![
        route!(GET "/v1/stacks", "Lists stacks", () -> List<StackSummary>,
            |c| Document(StackSummary::of_jobs(c.ask(calls::ListJobs {}).await?))),
        Route::get::<calls::ShowStack>("/v1/stacks/{owner}/{name}"),
        Route::get::<calls::ListReleases>("/v1/stacks/{owner}/{name}/releases"),
    ]
}
