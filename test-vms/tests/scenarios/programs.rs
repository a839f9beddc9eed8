//! Scenarios with real programs from Debian's packages, in images that start like the official ones. They run with default
//! settings, from files that a user would write.

mod apps;
mod dask;
pub(super) mod etcd;
mod killed_clients;
mod mpi;
mod postgres;
mod redis;

use std::process::Command;

use serde_json::Value;
use test_vms::image::ImageLayout;

use crate::scenarios::fixture::{Cell, stdout_of};

/// Loads an image into the cell under its own name.
pub(super) fn load(cell: &Cell, image: &ImageLayout) {
    cell.covey("h1", &["image", "load", &image.path().display().to_string(), "--name", &image.name]).unwrap();
}

/// Builds the image of a recipe in `test-vms/apps/images.py`, and loads it into the cell. Returns the image as
/// `covey image load` describes it.
pub(super) fn load_recipe(cell: &Cell, recipe: &str) -> Value {
    let archive = cell.file(&format!("{recipe}.tar"), "");
    let mut build = Command::new("python3");
    build.args(["-B", concat!(env!("CARGO_MANIFEST_DIR"), "/apps/images.py"), recipe, &archive]);
    stdout_of(build.env("DEBIAN_ROOT", test_vms::debian::bookworm().unwrap()));
    cell.json("h1", &["image", "load", &archive]).unwrap()["items"][0].take()
}

/// The path of a file in `examples`.
fn example(file: &str) -> String {
    format!("{}/../examples/{file}", env!("CARGO_MANIFEST_DIR"))
}

/// Waits until `covey why` on `host` reports that a task waits for its data.
fn wait_reported(cell: &Cell, host: &str) {
    cell.wait("`covey why` reports the unavailable volume", || {
        let problems = cell.json(host, &["why"]).map_err(|why| why.to_string())?;
        let mut items = problems["items"].as_array().into_iter().flatten();
        items.any(|problem| problem["kind"] == "volume_unavailable").then_some(()).ok_or(problems.to_string())
    });
}
