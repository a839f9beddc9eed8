//! Lists of problems, for `covey why` and `covey cell doctor`.

use std::time::SystemTime;

use api::{
    documents::Coverage,
    observe::problems::{ProblemCounts, Problems},
};
use model::problem::{Problem, ProblemKind, Severity};

use crate::output::{full_name, notes, printable, table::paragraph, text, units::age};

pub(crate) fn problems(all: &Problems, now: SystemTime) -> String {
    let ProblemCounts { broken, waiting } = all.counts;
    let mut lines = match (broken, waiting) {
        (0, 0) => "no problems found\n".to_owned(),
        (_, 0) => format!("{broken} broken\n"),
        (0, _) => format!("{waiting} waiting\n"),
        _ => format!("{broken} broken, {waiting} waiting\n"),
    };
    lines.push_str(&problem_list(&all.items, now));
    let more = (broken as usize + waiting as usize).saturating_sub(all.items.len());
    if more > 0 {
        lines.push_str(&format!("\nand {more} more; `covey ps` lists all jobs\n"));
    }
    // Skip hints, which apply to most machines and would appear every time. `covey cell doctor` shows them.
    lines
        .extend(all.notes.iter().filter(|note| note.severity == Severity::Note).map(|one| problem(one, now)));
    // The problems already name the nodes that did not respond.
    lines + &notes(&Coverage { missing: Vec::new(), ..all.coverage.clone() })
}

/// Each problem with its fixes, after an empty line.
pub(crate) fn problem_list(problems: &[Problem], now: SystemTime) -> String {
    problems.iter().map(|one| problem(one, now)).collect()
}

fn problem(problem: &Problem, now: SystemTime) -> String {
    let subject = match problem.kind == ProblemKind::TenantLimit {
        // The subject is the owner, and not one of their jobs.
        true => text(&problem.subject),
        false => full_name(problem.owner.as_deref().unwrap_or_default(), &problem.subject, None),
    };
    let since = problem.since.as_ref().map(|since| format!(" ({})", age(since, now))).unwrap_or_default();
    let about = if problem.subject.is_empty() { String::new() } else { format!("{subject}{since}: ") };
    let head = format!("{}: {about}{}", problem.severity, text(&problem.cause));
    let mut lines = format!("\n{}", paragraph(&head));
    lines.extend(problem.last_line.as_ref().map(|line| format!("  last output: {}\n", printable(line))));
    for (label, sentence) in [("effect", &problem.effect), ("fix", &problem.hint)] {
        if !sentence.is_empty() {
            lines.push_str(&format!("  {label}: {}\n", text(sentence)));
        }
    }
    lines
        .extend(problem.fixes.iter().map(|fix| format!("  {}  # {}\n", text(&fix.command), text(&fix.text))));
    lines
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn a_tenant_at_a_limit_is_not_printed_like_a_job() {
        let one = json!({"severity": "waiting", "kind": "tenant_limit", "subject": "eve", "owner": "eve", "cause": "full"});
        let printed = problem(&serde_json::from_value(one).unwrap(), SystemTime::UNIX_EPOCH);
        assert_eq!(printed, "\nwaiting: eve: full\n");
    }

    #[test]
    fn problems_are_printed_without_terminal_codes() {
        let all = json!({"counts": {"broken": 1, "waiting": 2}, "items": [{
            "severity": "broken", "subject": "web", "owner": "ann", "cause": "its task fails", "since": "1970-01-01T00:00:00Z",
            "last_line": "\u{1b}[2Jno", "fixes": [{"command": "covey logs ann/web/0", "text": "shows more"}]}]});
        let expected = "1 broken, 2 waiting\n\nbroken: ann/web (0s ago): its task fails\n  last output: \u{fffd}[2Jno\n  \
                        covey logs ann/web/0  # shows more\n\nand 2 more; `covey ps` lists all jobs\n";
        assert_eq!(problems(&serde_json::from_value(all).unwrap(), SystemTime::UNIX_EPOCH), expected);
        assert_eq!(problems(&Problems::default(), SystemTime::UNIX_EPOCH), "no problems found\n");
    }
}
