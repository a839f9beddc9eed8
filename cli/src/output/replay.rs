//! The result of `covey replay`.

use wire::documents::replay::{Replayed, ShownOrder};

use super::{full_name, joined, table::paragraph, text, units::whole_seconds};

/// Orders that change no task. Only `--json` lists them.
const ROUTINE: [&str; 3] = ["keep", "forget", "end_gate"];

/// `lists`: a job or task was named.
pub(crate) fn replayed(result: &Replayed, lists: bool) -> String {
    let listed = result.orders.iter().filter(|one| !ROUTINE.contains(&one.kind.as_str()));
    let mut lines: String =
        listed.map(|one| paragraph(&format!("{} {}", whole_seconds(&one.time), order(one)))).collect();
    if lists {
        lines += if lines.is_empty() { "no decision concerns it\n\n" } else { "\n" };
    }
    lines += &match (result.decisions, result.differences) {
        (0, _) => "there is no decision to replay\n".into(),
        (all, 0) => format!("decisions replayed: {all}; no difference\n"),
        (all, some) => format!("decisions replayed: {all}; different: {some}\n"),
    };
    if let Some((from, to)) = result.from.as_ref().zip(result.to.as_ref()) {
        let (from, to) = (whole_seconds(from), whole_seconds(to));
        lines += &paragraph(&format!("from {from} to {to}, by {}", joined(&result.placers, ", ")));
    }
    if let Some(first) = &result.first_difference {
        lines += &format!("\nthe first difference, at {} on {}:\n", text(&first.time), text(&first.placer));
        for (side, orders) in [("recorded", &first.recorded), ("replayed", &first.replayed)] {
            if orders.is_empty() {
                lines += &format!("{side}: nothing in its place\n");
            }
            for one in orders {
                lines += &paragraph(&format!("{side}: {}", order(one)));
                // Else both sides would read the same.
                if first.recorded.iter().chain(&first.replayed).filter(|it| order(it) == order(one)).count()
                    > 1
                {
                    lines += &format!("  {}\n", text(&one.detail));
                }
            }
        }
    }
    if result.unrecorded > 0 {
        let count = result.unrecorded;
        lines += &format!("note: not recorded, since the placer's disk was short or slow: {count}\n");
    }
    if let Some(why) = &result.damage {
        lines += &paragraph(&format!("the rest of the file is not replayed: {}", text(why)));
    }
    lines
}

fn order(order: &ShownOrder) -> String {
    let mut line = format!("{} {}", text(&order.kind), full_name(&order.owner, &order.job, order.index));
    line.extend(order.node.iter().map(|node| format!(" on {}", text(node))));
    line.extend((!order.text.is_empty()).then(|| format!(": {}", text(&order.text))));
    line
}
