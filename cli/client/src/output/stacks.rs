//! Stacks and their releases (`covey stack`).

use std::{collections::BTreeSet, time::SystemTime};

use api::documents::{
    List, Single,
    copies::{CopiedData, StackCopied},
    job::JobSummary,
    operations::OperationItem,
    stack::{ReleaseItem, StackDetails, StackSummary, TagItem},
};
use ledger::stacks::ReleaseState;
use model::{image::Pinned, job::quantity::format_duration};

use super::{
    ListOptions, followed, full_name,
    jobs::list::jobs,
    joined, list_of, notes, optional, printable,
    table::{RowStyle, Table, paragraph},
    text,
    units::{age, bytes, rough_time},
};

pub(crate) fn list(list: &List<StackSummary>) -> String {
    let has_ports = list.items.iter().any(|stack| !stack.published.is_empty());
    let has_copies = list.items.iter().any(|stack| stack.copy_of.is_some() && !stack.is_preview);
    let has_previews = list.items.iter().any(|stack| stack.is_preview);
    let table = Table::new(&list.items)
        .style(|stack| RowStyle::of_job(&stack.state))
        .column("NAME", |stack| full_name(&stack.owner, &stack.name, None))
        .column("STATE", |stack| text(&stack.state))
        .column(">RELEASE", |stack| optional(stack.release))
        .column(">JOBS", |stack| text(stack.jobs.len()))
        .column(">COUNT", |stack| text(stack.count))
        .column(">RUNNING", |stack| text(stack.running))
        .column_if(has_copies, "COPY OF", |stack| {
            optional(stack.copy_of.as_ref().filter(|_| !stack.is_preview))
        })
        .column_if(has_previews, "PREVIEW OF", |stack| {
            optional(stack.copy_of.as_ref().filter(|_| stack.is_preview))
        })
        .column_if(has_ports, "PUBLISHED", |stack| joined(&stack.published, " "));
    let mut lines = table.render("no stacks; `covey up` creates one");
    for stack in &list.items {
        let name = full_name(&stack.owner, &stack.name, None);
        lines.extend(stack.failed_release.map(|failed| failure_note(&name, failed, stack.release)));
    }
    lines + &notes(&list.coverage)
}

/// Returns a note for each stack of these jobs whose last release has failed.
pub(super) fn failure_notes(jobs: &[&JobSummary]) -> String {
    let note = |job: &JobSummary| {
        let stack = full_name(&job.owner, job.stack.as_ref()?, None);
        Some(failure_note(&stack, job.failed_release?, job.release))
    };
    let distinct: BTreeSet<String> = jobs.iter().copied().filter_map(note).collect();
    distinct.into_iter().collect()
}

fn failure_note(stack: &str, failed: u64, current: Option<u64>) -> String {
    let rollback = if current.is_some_and(|current| current < failed) { " and was rolled back" } else { "" };
    let hint = format!("`covey stack show {stack} {failed}` says why");
    paragraph(&format!("note: release {failed} of {stack} failed{rollback}; {hint}"))
}

/// Says what a release has changed, why it has failed, and what its rollback has done.
pub(crate) fn outcome(release: &ReleaseItem) -> String {
    release.explanation.iter().map(|sentence| paragraph(&printable(sentence))).collect()
}

/// Says who does what, and how far that has come.
pub(crate) fn operation(item: &OperationItem) -> String {
    let hint = item.trouble.as_ref().map(|_| paragraph(&format!("hint: {}", printable(&item.hint))));
    paragraph(&printable(&format!("{}: {}", item.headline, item.progress))) + &hint.unwrap_or_default()
}

pub(crate) fn details(stack: &Single<StackDetails>, now: SystemTime) -> String {
    let StackDetails { release, waiting, .. } = &stack.document;
    let following = followed::describe(&stack.document.git, now);
    let operations: String = stack.document.operations.iter().map(operation).collect();
    if release.release == 0 && !operations.is_empty() {
        return operations + &notes(&stack.coverage);
    }
    if release.release == 0 && !following.is_empty() {
        let name = full_name(&stack.document.owner, &stack.document.name, None);
        return format!("{name} has no release yet\n{following}{}", notes(&stack.coverage));
    }
    let mut lines = operations + &outcome(release);
    let by = release.by.as_ref().map(|by| format!(" by {}", text(by))).unwrap_or_default();
    lines += &format!("created {}{by}\n", age(&release.time, now));
    for (label, value) in [("message", &release.message), ("commit", &release.commit)] {
        lines.extend(value.as_ref().map(|value| paragraph(&format!("{label}: {}", printable(value)))));
    }
    if let Some(original) =
        stack.document.jobs.iter().find_map(|job| job.copy_of.as_ref().filter(|_| !job.is_preview))
    {
        lines += &paragraph(&format!("this stack is a confined copy of {}", text(original)));
    }
    for (job, keys) in &release.edited {
        lines += &paragraph(&format!("changed outside the file, in {}: {}", text(job), joined(keys, ", ")));
    }
    lines.extend(stack.document.tags.iter().map(|tag| tag_lines(tag, now)));
    for (job, why) in waiting {
        lines += &paragraph(&format!("waiting for {}: {}", text(job), text(why)));
    }
    lines += &following;
    let mut members = stack.document.jobs.clone();
    for job in &mut members {
        // The failure of this release is explained above.
        job.failed_release.take_if(|failed| *failed == release.release);
    }
    let members = List { coverage: stack.coverage.clone(), ..list_of(members) };
    lines + "\n" + &jobs(&members, ListOptions { all: true, wide: false, now })
}

pub(crate) fn history(list: &List<ReleaseItem>, now: SystemTime) -> String {
    let style = |item: &ReleaseItem| match item.state.known() {
        Some(ReleaseState::RolledBack | ReleaseState::Failed) => RowStyle::Error,
        Some(ReleaseState::Running) => RowStyle::InProgress,
        Some(ReleaseState::Superseded) => RowStyle::Done,
        Some(ReleaseState::Done) | None => RowStyle::Plain,
    };
    let lacks_images = list.items.iter().any(|item| !item.gone_images.is_empty());
    let has_commits = list.items.iter().any(|item| item.commit.is_some());
    let mut lines = Table::fitting(&list.items, false)
        .style(style)
        .column("RELEASE", |item| text(item.release))
        .column("STATE", |item| text(&item.state).replace('_', " "))
        .column("CREATED", |item| age(&item.time, now))
        .column("BY", |item| optional(item.by.as_ref()))
        .column_if(has_commits, "COMMIT", |item| format!("{:.8}", optional(item.commit.as_ref())))
        .column_if(lacks_images, "IMAGES", |item| {
            if item.gone_images.is_empty() { "kept" } else { "gone" }.into()
        })
        .column("DESCRIPTION", |item| text(item.message.as_ref().unwrap_or(&item.summary)))
        .render("no releases");
    for item in list.items.iter().filter(|item| item.failure.is_some()) {
        lines.extend(item.explanation.first().map(|headline| paragraph(&printable(headline))));
    }
    lines + &notes(&list.coverage)
}

fn tag_lines(tag: &TagItem, now: SystemTime) -> String {
    let image = printable(&tag.image);
    let every = format_duration(tag.every_ms);
    let checked = match &tag.checked {
        Some(time) => format!("checked {}", age(time, now)),
        None => "not checked yet".to_owned(),
    };
    let mut lines = paragraph(&format!("follows the tag {image} every {every}; {checked}"));
    if let Some(held) = &tag.held {
        let digest = printable(Pinned(held).short_digest());
        lines += &paragraph(&format!(
            "{image} is held back from {digest}, whose release failed or was undone, until the tag moves again"
        ));
    }
    if let (Some(why), Some(since)) = (&tag.trouble, &tag.trouble_since) {
        let why = printable(why);
        lines += &paragraph(&format!("cannot follow {image} (first failed {}): {why}", age(since, now)));
    }
    lines
}

/// Says how old the data of a new copy is, and what the copy lacks.
pub(crate) fn stack_copied(copy: &StackCopied) -> String {
    let age = |data: &CopiedData| {
        let (age, unit) = rough_time(data.age_ms / 1000);
        format!("{age}{unit:.1}")
    };
    let table = Table::fitting(copy.data.iter(), false)
        .column("DATA OF", |data| format!("{}/{}", text(&data.job), data.index))
        .column("SIZE", |data| bytes(data.bytes))
        .column("FROM", |data| String::from(if data.is_live { "volumes" } else { "backup" }))
        .column("AGE", age)
        .column("VOLUMES", |data| joined(&data.names, ", "));
    let mut report = table.render("no data was copied");
    report.extend(copy.left_out.iter().map(|what| paragraph(&format!("left out: {}", printable(what)))));
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_and_a_build_list_their_stack_but_do_not_count() {
        let follower = JobSummary { name: "shpo-covey-follow".into(), running: 1, ..JobSummary::default() };
        let labels = [(model::job::stack::STACK_LABEL.to_owned(), "shop".to_owned())].into();
        let build = JobSummary { name: "shop-covey-build".into(), labels, ..follower.clone() };
        let stacks = StackSummary::of_jobs(list_of(vec![follower, build])).items;
        let rows: Vec<_> = stacks.iter().map(|it| (it.name.as_str(), it.jobs.len(), it.running)).collect();
        assert_eq!(rows, [("shop", 0, 0), ("shpo", 0, 0)]);
    }

    #[test]
    fn a_failed_release_is_noted_once_for_all_jobs_of_its_stack() {
        let job = JobSummary {
            stack: Some("shop".into()),
            release: Some(3),
            failed_release: Some(4),
            ..JobSummary::default()
        };
        let note = "note: release 4 of shop failed and was rolled back; `covey stack show shop 4` says why\n";
        assert_eq!(failure_notes(&[&job, &job, &JobSummary::default()]), note);
    }
}
