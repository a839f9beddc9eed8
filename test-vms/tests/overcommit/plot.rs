//! The plot in `docs/resources.md`: the first day of a generated node. `UPDATE=1` writes it.

use std::{collections::BTreeMap, fmt::Write, fs};

use test_vms::simulate::overcommit::{Policy, replay};

use super::{COVEY, DAY_MS, SEED, TIMING, to_trace, traces};

const PLOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/overcommit.svg");
const NODE: usize = 0;
const WIDTH: f64 = 720.0;
const HEIGHT: f64 = 300.0;

/// A line through the amounts, which are spread over the width.
fn line(amounts: &[f64], most: f64, color: &str, name: &str) -> String {
    let mut points = String::new();
    for (at, amount) in amounts.iter().enumerate() {
        let x = 50.0 + at as f64 / amounts.len() as f64 * (WIDTH - 150.0);
        let _ = write!(points, "{:.0},{:.0} ", x, HEIGHT - 30.0 - amount / most * (HEIGHT - 50.0));
    }
    let end = HEIGHT - 26.0 - amounts.last().unwrap() / most * (HEIGHT - 50.0);
    format!(
        "<polyline points=\"{}\" fill=\"none\" stroke=\"{color}\" stroke-width=\"2\"/>\n\
         <text x=\"{:.0}\" y=\"{end:.0}\" fill=\"{color}\">{name}</text>\n",
        points.trim_end(),
        WIDTH - 95.0
    )
}

#[test]
fn the_plot_in_the_documentation_is_current() {
    let rows = traces::make("services", SEED, traces::Size::first_days("services"));
    let trace = to_trace("plot", &rows);
    let replay = replay(&trace, TIMING, &[COVEY, Policy::Limit], || ());
    let of = |policy| {
        let first_day = replay.predictions().filter(|(time_ms, ..)| *time_ms < DAY_MS);
        let here = first_day.filter(|(_, node, by, _)| *by == policy && *node == format!("n{NODE:03}"));
        here.map(|(.., milli)| milli).collect::<Vec<_>>()
    };
    let mut used: BTreeMap<u64, f64> = BTreeMap::new();
    for row in rows.iter().filter(|row| row.node == NODE) {
        *used.entry(row.time_s).or_default() += row.cpu as f64;
    }
    let used: Vec<f64> = used.range(..DAY_MS / 1000).map(|(_, milli)| *milli).collect();
    let limits = of(Policy::Limit);
    let most = limits.iter().copied().fold(0.0, f64::max);
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" font-family=\"sans-serif\" font-size=\"13\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n"
    );
    for hour in [0, 6, 12, 18] {
        let x = 50.0 + f64::from(hour) / 24.0 * (WIDTH - 150.0);
        let _ = writeln!(svg, "<text x=\"{x:.0}\" y=\"{:.0}\">{hour} h</text>", HEIGHT - 10.0);
    }
    let _ = writeln!(svg, "<text x=\"5\" y=\"24\">{:.0} CPU</text>", most / 1000.0);
    svg += &line(&limits, most, "#888888", "limits");
    svg += &line(&of(COVEY), most, "#c04000", "forecast");
    svg += &line(&used, most, "#0060a0", "usage");
    svg += "</svg>\n";
    if std::env::var_os("UPDATE").is_some() {
        fs::write(PLOT, &svg).unwrap();
    }
    assert!(
        fs::read_to_string(PLOT).unwrap_or_default() == svg,
        "run this test with UPDATE=1, and look at {PLOT}"
    );
}
