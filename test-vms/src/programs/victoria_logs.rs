//! VictoriaLogs, a log store that accepts OTLP. Debian has its sources but no binary, so Debian's Go compiles it.

use std::{path::PathBuf, process::Command};

use crate::{Result, debian::PackageSet, error::output_of};

const PACKAGES: &[&str] = &[
    "golang-1.24-go",
    "golang-1.24-src",
    "golang-github-cespare-xxhash-dev",
    "golang-github-golang-snappy-dev",
    "golang-github-klauspost-compress-dev",
    "golang-github-valyala-bytebufferpool-dev",
    "golang-github-valyala-fastjson-dev",
    "golang-github-valyala-fastrand-dev",
    "golang-github-valyala-fasttemplate-dev",
    "golang-github-valyala-histogram-dev",
    "golang-github-valyala-quicktemplate-dev",
    "golang-github-victoriametrics-easyproto-dev",
    "golang-github-victoriametrics-metrics-dev",
    "golang-github-victoriametrics-metricsql-dev",
    "golang-github-victoriametrics-victoriametrics-dev",
    "golang-golang-x-sys-dev",
];

/// Returns the path of the program. Only the first call has to compile it.
///
/// # Errors
/// Fails if Debian's archive is not available, or the build fails.
pub fn binary() -> Result<PathBuf> {
    let root = PackageSet::of_suite("victoria-logs-1", &[], "trixie", PACKAGES)?.root;
    let go_root = root.join("usr/lib/go-1.24");
    let program = root.join("victoria-logs");
    let mut go = Command::new(go_root.join("bin/go"));
    go.env("GOROOT", &go_root)
        .env("GOPATH", root.join("usr/share/gocode"))
        .env("GOCACHE", root.join("cache"));
    go.env("GO111MODULE", "off").env("CGO_ENABLED", "0");
    go.args(["build", "-o"])
        .arg(&program)
        .arg("github.com/VictoriaMetrics/VictoriaMetrics/app/victoria-logs");
    output_of(&mut go)?;
    Ok(program)
}
