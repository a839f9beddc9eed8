//! Scenarios with real programs from Debian's packages, in images that start like the official ones. They run with default
//! settings, from files that a user would write.

mod apps;
mod dask;
pub(super) mod etcd;
mod postgres;
mod redis;

use test_vms::image::ImageLayout;

use crate::scenarios::fixture::Cell;

/// Loads an image into the cell under its own name.
pub(super) fn load(cell: &Cell, image: &ImageLayout) {
    cell.covey("h1", &["image", "load", &image.path().display().to_string(), "--name", &image.name]).unwrap();
}

/// Waits until `covey why` on `host` reports that a task waits for its data.
fn wait_reported(cell: &Cell, host: &str) {
    cell.wait("`covey why` reports the unavailable volume", || {
        let problems = cell.json(host, &["why"]).map_err(|why| why.to_string())?;
        let mut items = problems["items"].as_array().into_iter().flatten();
        items.any(|problem| problem["kind"] == "volume_unavailable").then_some(()).ok_or(problems.to_string())
    });
}
