//! Stock images run unchanged. About a dozen images are built from Debian packages in the way their maintainers build
//! them (layers, entry point, user, working directory, environment, volumes, stop signal); each is loaded into a node,
//! run and used. Needs root.

mod controller;
mod dumps;
mod examples;
mod layers;
mod programs;
mod running_image;
mod servers;

use test_vms::{image, programs::packages};
