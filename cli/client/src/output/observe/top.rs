//! The page of `covey report top`: live usage of nodes, bands and tasks.

use std::{cmp::Reverse, collections::BTreeMap};

use api::documents::usage::{BandUsage, NodeUsage, Share, TaskUsage, Top};
use model::resources::{CPU, MEMORY};

use crate::output::{
    counted, full_name,
    grid::{Column, cut, grid},
    notes, optional, printable, text,
    units::{Format, RESOURCES, amount, automatic, bytes, cpu, known, limit},
};

/// The order of tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sort {
    Cpu,
    Memory,
    Name,
}

/// The size of the terminal, in characters.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ScreenSize {
    pub(crate) columns: usize,
    pub(crate) rows: usize,
}

/// Used if the output is not a terminal: all rows, and lines of a reasonable width.
pub(crate) const NO_TERMINAL: ScreenSize = ScreenSize { columns: 100, rows: usize::MAX };
/// The width of a usage bar in characters.
const BAR_WIDTH: usize = 20;
/// Lines other than the summary and the rows of nodes, bands and tasks: three headings, three empty lines.
const FIXED_LINES: usize = 6;

pub(crate) struct Line {
    pub(crate) text: String,
    pub(crate) head: bool,
}

pub(crate) fn top(document: &Top, sort: Sort, space: ScreenSize) -> Vec<Line> {
    let mut tasks: Vec<&TaskUsage> = document.tasks.iter().collect();
    let by =
        |resource: &'static str| move |task: &&TaskUsage| Reverse(task.share.used(resource).unwrap_or(0));
    match sort {
        Sort::Cpu => tasks.sort_by_key(by(CPU)),
        Sort::Memory => tasks.sort_by_key(by(MEMORY)),
        Sort::Name => {}
    }
    let busy: Vec<&BandUsage> = document.bands.iter().filter(|band| band.share.tasks > 0).collect();
    let caveats = notes(&document.coverage)
        + &document.coverage.frozen.as_deref().map(crate::output::freeze_note).unwrap_or_default();
    let mut summary = summary(document, space.columns);
    summary.extend(slowed_lines(&document.tasks));
    let left = space.rows.saturating_sub(FIXED_LINES + summary.len() + busy.len() + caveats.lines().count());
    // Nodes get at most half of the lines, tasks the rest.
    let node_rows = document.nodes.len().min((left / 2).max(1));
    let task_rows = left.saturating_sub(node_rows);

    let plain = |text: String| Line { text: cut(&text, space.columns), head: false };
    let mut lines: Vec<Line> = summary.into_iter().map(plain).collect();
    lines.extend(caveats.lines().map(|line| plain(line.to_owned())));
    for (columns, rows) in [
        (node_columns(&document.nodes), node_rows),
        (band_columns(&busy), busy.len()),
        (task_columns(&tasks), task_rows),
    ] {
        let (head, rows) = grid(columns, space.columns, rows);
        lines.push(plain(String::new()));
        lines.push(Line { text: head, head: true });
        lines.extend(rows.into_iter().map(plain));
    }
    lines.truncate(space.rows);
    lines
}

/// The cell's totals, on two lines if one would be wider than `width`.
fn summary(document: &Top, width: usize) -> Vec<String> {
    let total = &document.cell.total.share;
    let of = |resource: &str, unit: Format| {
        format!(
            "{} used, {} requested of {}",
            known(total.used(resource), unit),
            amount(&total.request, resource, unit),
            amount(&document.cell.capacity, resource, unit),
        )
    };
    let time = text(&document.as_of);
    let clock = time.get(11..19).unwrap_or(&time);
    let tasks = counted(total.tasks, "task");
    let head = format!("{clock}  {tasks}  ");
    let first = format!("{head}CPU {}", of(CPU, cpu));
    let second = format!("memory {}", of(MEMORY, bytes));
    let both = format!("{first}  {second}");
    if both.len() <= width { vec![both] } else { vec![first, " ".repeat(head.len()) + &second] }
}

/// Says which tasks give way on the disk, in one line for each production task that they give way to.
fn slowed_lines(tasks: &[TaskUsage]) -> Vec<String> {
    let mut slowed: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for task in tasks {
        if let Some(beneficiary) = &task.slowed_for {
            slowed.entry(beneficiary).or_default().push(full_name(&task.owner, &task.job, Some(task.index)));
        }
    }
    let line = |(beneficiary, names): (&str, Vec<String>)| {
        printable(&format!("slowed because {beneficiary} waits for the disk: {}", names.join(", ")))
            .into_owned()
    };
    slowed.into_iter().map(line).collect()
}

fn node_columns(nodes: &[NodeUsage]) -> Vec<Column> {
    let column = |spare, head: &str, cell: &dyn Fn(&NodeUsage) -> String| {
        Column::new(spare, head, nodes.iter().map(cell))
    };
    let mut columns = vec![column(0, "NODE", &|node| optional(node.node.as_ref()))];
    columns.push(column(7, ">TASKS", &|node| node.share.tasks.to_string()));
    for (name, resource, unit) in RESOURCES {
        columns.push(column(2, name, &|node| bar(node, resource)));
        let used = |node: &NodeUsage| known(node.share.used(resource), unit);
        columns.push(column(1, &format!(">{name} USED"), &used));
        columns.push(column(5, ">RESERVED", &|node| amount(&node.share.reservation, resource, unit)));
        columns.push(column(4, ">REQUESTS", &|node| amount(&node.share.request, resource, unit)));
        columns.push(column(3, ">CAPACITY", &|node| amount(&node.capacity, resource, unit)));
    }
    columns
}

fn band_columns(bands: &[&BandUsage]) -> Vec<Column> {
    let mut columns = vec![Column::new(0, "BAND", bands.iter().map(|band| text(&band.band)))];
    columns.push(Column::new(4, ">TASKS", bands.iter().map(|band| band.share.tasks.to_string())));
    resource_columns(&mut columns, &bands.iter().map(|band| &band.share).collect::<Vec<_>>(), false);
    columns.push(Column::new(6, ">EVICTED", bands.iter().map(|band| band.evicted.day.to_string())));
    columns
}

fn task_columns(tasks: &[&TaskUsage]) -> Vec<Column> {
    let names = tasks.iter().map(|task| full_name(&task.owner, &task.job, Some(task.index)));
    let mut columns = vec![Column::new(0, "TASK", names)];
    resource_columns(&mut columns, &tasks.iter().map(|task| &task.share).collect::<Vec<_>>(), true);
    columns.push(Column::new(3, "AUTO", tasks.iter().map(|task| automatic(&task.automatic))));
    columns.push(Column::new(4, "NODE", tasks.iter().map(|task| optional(task.node.as_ref()))));
    columns.push(Column::new(5, "BAND", tasks.iter().map(|task| optional(task.band.as_ref()))));
    columns.push(Column::new(6, "STATE", tasks.iter().map(|task| optional(task.state.as_ref()))));
    columns
}

/// Only single tasks show their limits, because a sum of automatic limits means little.
fn resource_columns(columns: &mut Vec<Column>, shares: &[&Share], with_limits: bool) {
    for (name, resource, unit) in RESOURCES {
        let column = |spare, head: &str, cell: &dyn Fn(&Share) -> String| {
            Column::new(spare, head, shares.iter().map(|share| cell(share)))
        };
        let used = |share: &Share| known(share.used(resource), unit);
        columns.push(column(1, &format!(">{name} USED"), &used));
        columns.push(column(7, ">RESERVED", &|share| amount(&share.reservation, resource, unit)));
        columns.push(column(2, ">REQUEST", &|share| amount(&share.request, resource, unit)));
        if with_limits {
            columns.push(column(3, ">LIMIT", &|share| limit(&share.limit, resource, unit)));
        }
    }
}

/// A bar of the node's capacity: `#` used, `+` reserved beyond that, `-` requested beyond that.
fn bar(node: &NodeUsage, resource: &str) -> String {
    let capacity = node.capacity.get(resource).max(1);
    let part = |amount: u64| {
        let share = u128::from(amount) * BAR_WIDTH as u128 / u128::from(capacity);
        share.min(BAR_WIDTH as u128) as usize
    };
    let share = &node.share;
    let used = part(share.used(resource).unwrap_or(0));
    let reserved = part(share.reservation.get(resource));
    let requested = part(share.request.get(resource));
    let cell = |n| match n {
        n if n < used => '#',
        n if n < reserved => '+',
        n if n < requested => '-',
        _ => ' ',
    };
    format!("[{}]", (0..BAR_WIDTH).map(cell).collect::<String>())
}
