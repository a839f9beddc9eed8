//! Routes for problems and for the summaries that the page shows.

use api::{
    calls,
    observe::summary::{FoundJobs, JobFilter},
};
use model::job::Band;

use crate::route::{Route, route};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get::<calls::ListProblems>("/v1/problems"),
        Route::get::<calls::SummarizeCell>("/v1/summary"),
        route!(GET "/v1/summary/jobs", "Finds jobs, worst first", (
            /// Returns only jobs whose `OWNER/NAME` contains this text.
            search: Option<String>,
            band: Option<Band>,
            /// Returns only jobs that are affected by a problem.
            troubled: bool = false,
        ) -> FoundJobs, |_| calls::FindJobs { filter: JobFilter { search, band, troubled } }),
        Route::get::<calls::SummarizeJob>("/v1/summary/jobs/{owner}/{name}"),
        Route::get::<calls::SummarizeStack>("/v1/summary/stacks/{owner}/{name}"),
        Route::get::<calls::SummarizeNode>("/v1/summary/nodes/{node}"),
    ]
}
