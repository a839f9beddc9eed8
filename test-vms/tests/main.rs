//! Tests that run the `covey` binary on lab hosts, in virtual machines and with stock images. They share one
//! test binary, because each additional one would link the whole crate again.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod advice;
mod bench_cleanup;
mod cgroup_v2;
mod demo_cleanup;
mod disk_quota;
mod first_start;
mod install_script;
mod lab;
mod login;
mod nfs;
mod package;
mod scenarios;
mod ship;
mod signed;
mod simulate;
mod stock_images;
mod tenant_pools;
mod vm;
