//! Events (`covey report events`).

use api::{EventRecord, MAX_LISTED_EVENTS, documents::List};

use crate::output::{full_name, notes, text, units::whole_seconds};

/// The maximum number of events that `covey show` prints.
const HISTORY_LINES: usize = 20;
const MIN_KIND_WIDTH: usize = 12;

/// Formats a list of events, with notes if it may be incomplete.
pub(crate) fn events(list: &List<EventRecord>) -> String {
    let mut columns = EventColumns::default();
    list.items.iter().for_each(|event| columns.widen_for(event));
    let lines: String = list.items.iter().map(|event| columns.line(event) + "\n").collect();
    let note = match list.items.len() {
        0 => "no matching events are visible to you\n",
        count if count >= MAX_LISTED_EVENTS as usize => {
            "note: these are the latest events; --until TIME shows earlier ones\n"
        }
        _ => "",
    };
    lines + note + &notes(&list.coverage)
}

/// Formats a task's latest events, omitting the individual startup steps.
pub(crate) fn task_history(list: &List<EventRecord>, task: &str) -> String {
    let events: Vec<_> = list.items.iter().filter(|event| !event.detail.contains_key("ms")).collect();
    let (earlier, latest) = events.split_at(events.len().saturating_sub(HISTORY_LINES));
    let head = match (earlier, latest) {
        (_, []) => "\nhistory: no events that you may read\n".to_owned(),
        ([], _) => "\nhistory\n".to_owned(),
        _ => format!("\nhistory (`covey report events {task}` shows all of it)\n"),
    };
    let width = latest.iter().map(|event| event.node.len()).max().unwrap_or(0);
    let kind_width = latest.iter().map(|event| event.kind.len()).fold(MIN_KIND_WIDTH, usize::max);
    let line = |event: &&EventRecord| {
        // Omit the node for users' actions, which the placer records regardless of where the task runs.
        let node = text(if event.generation.is_some() { event.node.as_str() } else { "" });
        let time = whole_seconds(&event.time);
        let kind = text(&event.kind);
        format!("  {time}  {node:<width$}  {kind:<kind_width$}  {}\n", text(&event.text))
    };
    head + &latest.iter().map(line).collect::<String>() + &notes(&list.coverage)
}

/// The widths of the columns of events. With `-f`, later events are not known yet, so the columns start with room for
/// common values and only grow.
pub(crate) struct EventColumns {
    node: usize,
    subject: usize,
    kind: usize,
}

impl Default for EventColumns {
    fn default() -> Self {
        EventColumns { node: 10, subject: 12, kind: MIN_KIND_WIDTH }
    }
}

impl EventColumns {
    fn widen_for(&mut self, event: &EventRecord) {
        self.node = self.node.max(event.node.len());
        self.subject = self.subject.max(subject_of(event).len());
        self.kind = self.kind.max(event.kind.len());
    }

    /// Formats one event, and widens the columns that are too narrow for it.
    pub(crate) fn line(&mut self, event: &EventRecord) -> String {
        self.widen_for(event);
        let EventColumns { node, subject, kind } = *self;
        format!(
            "{}  {:<node$}  {:<subject$}  {:<kind$}  {}",
            whole_seconds(&event.time),
            text(&event.node),
            subject_of(event),
            text(&event.kind),
            text(&event.text)
        )
    }
}

/// The job or task that an event is about.
fn subject_of(event: &EventRecord) -> String {
    let owner = event.owner.as_deref().unwrap_or_default();
    event.job.as_ref().map_or_else(|| "-".to_owned(), |job| full_name(owner, job, event.index))
}
