//! What is wrong, and the summaries that the page shows.

use placement::job::Band;
use wire::{
    calls,
    problems::Problems,
    summary::{CellSummary, FoundJobs, JobFilter, JobOverview, NodeOverview},
};

use crate::route::{Route, route};

pub(super) fn routes() -> Vec<Route> {
    vec![
        route!(GET "/v1/problems", "Lists all that is wrong, worst first", () -> Problems, |_| calls::ListProblems {}),
        route!(GET "/v1/summary", "Summarizes the cell", () -> CellSummary, |_| calls::SummarizeCell {}),
        route!(GET "/v1/summary/jobs", "Finds jobs, worst first", (
            /// `OWNER/NAME` contains this text.
            search: Option<String>,
            band: Option<Band>,
            /// A problem affects the job.
            troubled: bool = false,
        ) -> FoundJobs, |_| calls::FindJobs { filter: JobFilter { search, band, troubled } }),
        route!(GET "/v1/summary/jobs/{owner}/{name}", "Summarizes a job", (
            /// This task is always among the listed ones.
            index: Option<u32>,
        ) -> JobOverview, |c| calls::SummarizeJob { job: c.job()?, index }),
        route!(GET "/v1/summary/nodes/{node}", "Summarizes a node", () -> NodeOverview,
            |c| calls::SummarizeNode { node: c.path("node")? }),
    ]
}
