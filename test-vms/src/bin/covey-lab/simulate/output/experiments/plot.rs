//! Draws an experiment's results as SVG, with one row for each cell.

use test_vms::simulate::packing::experiments::{Experiment, Finding};

use super::{NO_RESULT, borrows_usage, percent, published, title};

const WIDTH: f64 = 760.0;
const MARGIN: f64 = 16.0;
const LEFT: f64 = 160.0;
const RIGHT: f64 = 680.0;
const TOP: f64 = 44.0;
const ROW_HEIGHT: f64 = 30.0;
const DATA_COLOUR: &str = "#1f5fa8";

/// The horizontal axis, in percent. It always includes zero.
struct Axis {
    low: i64,
    high: i64,
    step: i64,
}

impl Axis {
    fn covering(percents: &[f64]) -> Axis {
        let low = percents.iter().copied().fold(0.0, f64::min);
        let high = percents.iter().copied().fold(1.0, f64::max);
        let least_step = (high - low) / 8.0;
        let round_step = [1.0, 2.0, 5.0, 10.0, 20.0, 50.0].into_iter().find(|step| *step >= least_step);
        let step: f64 = round_step.unwrap_or(least_step.ceil());
        Axis {
            low: ((low / step).floor() * step) as i64,
            high: ((high / step).ceil() * step) as i64,
            step: step as i64,
        }
    }

    fn x(&self, value: f64) -> f64 {
        LEFT + (RIGHT - LEFT) * (value - self.low as f64) / (self.high - self.low) as f64
    }

    fn grid(&self, bottom: f64) -> String {
        let tick = |value: i64| {
            let x = self.x(value as f64);
            let colour = if value == 0 { "#666" } else { "#ddd" };
            let text = label(x, bottom + 14.0, "middle", &format!("{value} %"));
            format!("<path d='M{x:.1} {TOP}V{bottom}' stroke='{colour}'/>{text}")
        };
        (self.low..=self.high).step_by(self.step as usize).map(tick).collect::<Vec<_>>().join("\n")
    }
}

/// Returns the SVG document for one experiment.
pub(crate) fn plot(experiment: Experiment, findings: &[Finding]) -> String {
    let rows: Vec<&Finding> = findings.iter().filter(|row| row.experiment == experiment).collect();
    let results = rows.iter().filter_map(|row| row.result.as_ref());
    let mut percents: Vec<f64> =
        results.flat_map(|result| [100.0 * result.min, 100.0 * result.max]).collect();
    percents.extend(published(experiment).map(|paper| f64::from(paper.high)));
    let axis = Axis::covering(&percents);
    let bottom = TOP + ROW_HEIGHT * rows.len() as f64;
    let height = bottom + 60.0;
    let heading = title(experiment);
    let mut legend = "Dot: 90th percentile. Line: all trials.".to_owned();
    let mut parts = vec![
        format!(
            "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' viewBox='0 0 {WIDTH} {height}' \
             font-family='sans-serif' font-size='13'>"
        ),
        format!("<title>{heading}</title><rect width='100%' height='100%' fill='white'/>"),
        format!("<g font-weight='bold'>{}</g>", label(MARGIN, 22.0, "start", &heading)),
        axis.grid(bottom),
    ];
    if let Some(paper) = published(experiment) {
        // The padding keeps a single value visible.
        let from = axis.x(f64::from(paper.low)) - 2.0;
        let to = axis.x(f64::from(paper.high)) + 2.0;
        parts.push(format!(
            "<path d='M{from:.1} {TOP}H{to:.1}V{bottom}H{from:.1}Z' fill='orange' opacity='0.3'/>"
        ));
        legend.push_str(" Orange: Borg's median cell.");
    }
    if borrows_usage(experiment) {
        legend.push_str(" Usage is borrowed from Bitbrains.");
    }
    for (at, row) in rows.into_iter().enumerate() {
        let y = TOP + ROW_HEIGHT * (at as f64 + 0.5);
        parts.push(label(MARGIN, y, "start", row.cell));
        parts.push(marks(row, &axis, y));
    }
    parts.push(label(MARGIN, bottom + 42.0, "start", &legend));
    parts.join("\n") + "\n</svg>\n"
}

fn marks(row: &Finding, axis: &Axis, y: f64) -> String {
    let Some(result) = &row.result else { return label(LEFT + 8.0, y, "start", NO_RESULT) };
    let from = axis.x(100.0 * result.min);
    let to = axis.x(100.0 * result.max);
    let dot = axis.x(100.0 * result.p90);
    let text = label(WIDTH - MARGIN, y, "end", &percent(result.p90));
    format!(
        "<path d='M{from:.1} {y}H{to:.1}' stroke='{DATA_COLOUR}' stroke-width='2'/>\
         <circle cx='{dot:.1}' cy='{y}' r='5' fill='{DATA_COLOUR}'/>{text}"
    )
}

/// No text comes from the traces, so none needs escaping.
fn label(x: f64, y: f64, anchor: &str, text: &str) -> String {
    format!("<text x='{x:.1}' y='{y}' dy='0.35em' text-anchor='{anchor}'>{text}</text>")
}
