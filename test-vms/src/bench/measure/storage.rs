//! fio and pgbench, with which the benchmarks load volumes.

use serde_json::{Value, json};
use test_vms::image::{ImageBuilder, ImageLayout};
use test_vms::programs::packages::{base, layer};
use test_vms::{Error, Result};

/// Writes to an existing file as a database writes to its log.
pub(crate) const FIO_SYNCED_WRITES: &str =
    "fio --name=db --filename=/data/f --size=256M --rw=write --bs=8k --fdatasync=1 --overwrite=1";

/// Builds the image `fio:3`.
pub(crate) fn fio_image() -> ImageLayout {
    let config = json!({"Env": ["PATH=/usr/bin:/bin"]});
    ImageBuilder::new("fio:3", config).dir(&base()).dir(&layer("fio", |_| {})).finish()
}

/// A field of the statistics of writes that fio has printed with `--output-format=json`.
pub(crate) fn fio_write_statistic(printed: &str, field: &str) -> Result<f64> {
    // fio prints its warnings before the document.
    let document = printed.trim_start_matches(|character| character != '{');
    let report: Value = serde_json::from_str(document).map_err(Error::context("parse the report of fio"))?;
    report["jobs"][0]["write"][field]
        .as_f64()
        .ok_or_else(|| Error::Missing(format!("the report of fio has no `{field}`: {printed}")))
}

/// The mean of the rates that pgbench has printed each second, without the first `skipped` seconds.
pub(crate) fn pgbench_rate(report: &str, skipped: u32) -> Result<f64> {
    let rate_of = |line: &str| {
        let (time, rest) = line.strip_prefix("progress: ")?.split_once(" s, ")?;
        let (rate, _) = rest.split_once(" tps")?;
        let is_counted = time.parse::<f64>().ok()?.round() > f64::from(skipped);
        rate.parse::<f64>().ok().filter(|_| is_counted)
    };
    let rates: Vec<f64> = report.lines().filter_map(rate_of).collect();
    if rates.is_empty() {
        return Err(Error::Missing(format!("pgbench reported no progress: {report}")));
    }
    Ok(rates.iter().sum::<f64>() / rates.len() as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_seconds_of_pgbench_are_not_counted() {
        let report = "pgbench (15.14)\n\
                      progress: 1.0 s, 10.0 tps, lat 400.000 ms stddev 1.000, 0 failed\n\
                      progress: 2.0 s, 100.0 tps, lat 40.000 ms stddev 1.000, 0 failed\n\
                      progress: 3.0 s, 300.0 tps, lat 13.333 ms stddev 1.000, 0 failed\n\
                      tps = 136.666667 (without initial connection time)\n";
        assert_eq!(pgbench_rate(report, 1).ok(), Some(200.0));
        assert_eq!(pgbench_rate(report, 3).ok(), None);
    }
}
