//! The list of jobs (`covey ps`), and the addresses of a job.

use std::time::SystemTime;

use api::documents::{
    List,
    job::{JobState, JobSummary},
};
use model::job::Kind;

use super::job::{state, version};
use crate::output::{
    full_name,
    grid::cut,
    hidden_note, notes,
    table::{RowStyle, Table, WIDTH},
    text,
    units::age,
};

/// Images are not cut below this width.
const MIN_IMAGE_WIDTH: usize = 8;
/// A job can publish hundreds of ports.
const MAX_URL_LINES: usize = 5;

#[derive(Debug, Clone, Copy)]
pub(crate) struct ListOptions {
    /// Whether ended jobs are listed. Otherwise a note counts them.
    pub(crate) all: bool,
    pub(crate) wide: bool,
    pub(crate) now: SystemTime,
}

/// Formats the job list. Only images are cut to make it fit, because users copy names and URLs.
pub(crate) fn jobs(list: &List<JobSummary>, options: ListOptions) -> String {
    let ended = |job: &&JobSummary| !options.all && job.has_ended();
    let (hidden, shown): (Vec<&JobSummary>, Vec<&JobSummary>) = list.items.iter().partition(ended);
    let failed = hidden.iter().filter(|job| job.state.is(JobState::Failed)).count();
    let none = if hidden.is_empty() { "no jobs; `covey run FILE` creates one" } else { "no jobs run" };
    let longest = shown.iter().map(|job| text(&job.image).chars().count()).max().unwrap_or(0);
    let excess = if options.wide { 0 } else { table(&shown, options, longest).width().saturating_sub(WIDTH) };
    let image_width = longest.saturating_sub(excess).max(MIN_IMAGE_WIDTH);
    let ways = "`covey ps --all` lists them, `covey rm JOB` removes one";
    table(&shown, options, image_width).render(none)
        + &hidden_note("job", hidden.len(), failed, ways)
        + &notes(&list.coverage)
}

fn table<'a>(jobs: &[&'a JobSummary], options: ListOptions, image_width: usize) -> Table<&'a JobSummary> {
    let ListOptions { wide, now, .. } = options;
    Table::new(jobs.iter().copied())
        .style(|job| RowStyle::of_job(&job.state))
        .column("NAME", |job| full_name(&job.owner, &job.name, None))
        .column("STATE", state)
        .column(">READY", ready)
        .column(">RESTARTS", |job| text(job.restarts))
        .column_if(wide, "KIND", |job| text(&job.kind))
        .column_if(wide, "BAND", |job| text(&job.band))
        .column_if(wide, ">PRIORITY", |job| text(job.priority))
        .column_if(wide, ">PENDING", |job| text(job.pending))
        .column_if(wide, ">VERSION", |job| version(job.version))
        .column("IMAGE", |job| short_image(&text(&job.image), image_width))
        .column(">AGE", |job| age(&job.created, now).trim_end_matches(" ago").to_owned())
        .column("URL", |job| if wide { text(addresses(job).join(", ")) } else { first_address(job) })
}

fn ready(job: &JobSummary) -> String {
    let is_idle = job.kind.is(Kind::Batch) && job.running == 0 && job.pending == 0;
    if is_idle || job.has_ended() { "-".to_owned() } else { format!("{}/{}", job.ready, job.count) }
}

/// Drops the registry and the path of a long name first, since its end says most.
fn short_image(image: &str, width: usize) -> String {
    if image.chars().count() <= width {
        return image.to_owned();
    }
    let short = image.rsplit_once('/').map_or_else(|| image.to_owned(), |(_, name)| format!("…/{name}"));
    if short.chars().count() <= width { short } else { cut(&short, width.saturating_sub(1)) + "…" }
}

/// Returns the URLs of a job, followed by its addresses inside the cell.
pub(super) fn addresses(job: &JobSummary) -> Vec<String> {
    let inside = job.cell_addresses.iter().map(|address| format!("{} (in cell)", text(address)));
    job.urls.iter().map(text).chain(inside).collect()
}

/// Returns the URLs of a job or, if it has none, its addresses inside the cell.
fn best_addresses(job: &JobSummary) -> Vec<String> {
    if job.urls.is_empty() { addresses(job) } else { job.urls.iter().map(text).collect() }
}

fn first_address(job: &JobSummary) -> String {
    match best_addresses(job).as_slice() {
        [] => "-".to_owned(),
        [only] => only.clone(),
        [first, others @ ..] => format!("{first} +{}", others.len()),
    }
}

/// Says where a job can be reached, with one line for each address. Empty if the job has no address.
pub(crate) fn urls(job: &JobSummary) -> String {
    let name = full_name(&job.owner, &job.name, None);
    let addresses = best_addresses(job);
    let mut lines = String::new();
    for address in addresses.iter().take(MAX_URL_LINES) {
        lines += &format!("{name} is at {address}\n");
    }
    if addresses.len() > MAX_URL_LINES {
        lines += &format!("`covey show {name}` lists all {} addresses\n", addresses.len());
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::list_of;

    #[test]
    fn a_long_image_is_cut_so_that_the_url_fits() {
        let web = JobSummary {
            image: format!("registry.example.org/{}/shop:12", "team".repeat(20)),
            urls: vec!["https://shop.example.org".into(), "http://10.0.0.1:8080".into()],
            ..JobSummary::default()
        };
        let db = JobSummary { cell_addresses: vec!["db:5432".into()], ..JobSummary::default() };
        let options = ListOptions { all: false, wide: false, now: SystemTime::UNIX_EPOCH };
        let shown = jobs(&list_of(vec![web, db]), options);
        for part in ["…/shop:12", "https://shop.example.org +1", "db:5432 (in cell)"] {
            assert!(shown.contains(part), "{shown}");
        }
        assert!(shown.lines().all(|line| line.chars().count() <= WIDTH), "{shown}");
    }
}
