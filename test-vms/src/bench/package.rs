//! Sizes of what `make deb` has built.

use std::path::{Path, PathBuf};

use test_vms::{Error, Result};

use crate::report::show_at_most;

const MAX_BINARY_MB: f64 = 25.0;
const MAX_PACKAGE_MB: f64 = 10.0;
/// Debian's name of this machine's architecture.
pub(crate) const NATIVE: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };

fn target() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../target")
}

/// The package for an architecture.
pub(crate) fn package(arch: &str) -> Result<PathBuf> {
    let path = target().join(format!("debian/covey_{arch}.deb"));
    path.canonicalize().map_err(|_| Error::Missing(format!("there is no {}: run `make deb`", path.display())))
}

pub(crate) fn run() -> Result<bool> {
    let mb =
        |path: &Path| path.metadata().map(|file| file.len() as f64 / 1e6).map_err(Error::file("read", path));
    let mut met = true;
    for arch in ["amd64", "arm64"].into_iter().filter(|arch| *arch == NATIVE || package(arch).is_ok()) {
        met &= show_at_most(&format!("package, {arch}"), mb(&package(arch)?)?, MAX_PACKAGE_MB, "MB");
        let binary = target().join(format!("dist/covey-{arch}"));
        met &= show_at_most(&format!("binary, {arch}"), mb(&binary)?, MAX_BINARY_MB, "MB");
    }
    Ok(met)
}
