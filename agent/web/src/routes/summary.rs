//! Routes for problems and for the summaries that the page shows.

use api::{
    calls,
    observe::{
        problems::Problems,
        summary::{CellSummary, FoundJobs, JobFilter, JobOverview, NodeOverview},
    },
};
use model::job::Band;

use crate::route::{Route, route};

pub(super) fn routes() -> Vec<Route> {
    vec![
        route!(GET "/v1/problems", "Lists all problems, worst first", () -> Problems, |_| calls::ListProblems {}),
        route!(GET "/v1/summary", "Summarizes the cell", () -> CellSummary, |_| calls::SummarizeCell {}),
        route!(GET "/v1/summary/jobs", "Finds jobs, worst first", (
            /// Returns only jobs whose `OWNER/NAME` contains this text.
            search: Option<String>,
            band: Option<Band>,
            /// Returns only jobs that are affected by a problem.
            troubled: bool = false,
        ) -> FoundJobs, |_| calls::FindJobs { filter: JobFilter { search, band, troubled } }),
        route!(GET "/v1/summary/jobs/{owner}/{name}", "Summarizes a job", (
            /// The index of a task that must be included in the list.
            index: Option<u32>,
        ) -> JobOverview, |c| calls::SummarizeJob { job: c.job()?, index }),
        route!(GET "/v1/summary/nodes/{node}", "Summarizes a node", () -> NodeOverview,
            |c| calls::SummarizeNode { node: c.path("node")? }),
    ]
}
