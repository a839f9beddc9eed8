//! Lists the files of the built page for `src/page.rs`, and computes the build id.

use std::{
    env, fs,
    hash::{DefaultHasher, Hash, Hasher},
    io,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

/// The output of `make page`.
const DIST: &str = "page/dist";
/// Takes the place of the page if that has not been built.
const PLACEHOLDER: &str = "src/placeholder";

/// Cargo runs this script for every build if it watches a path that is missing, so an empty directory stands in.
/// The directory is backdated, because cargo would take a new one for a change.
fn create_empty_dist() -> io::Result<()> {
    fs::create_dir(DIST)?;
    fs::File::open(DIST)?.set_modified(UNIX_EPOCH + Duration::from_secs(1))
}

fn files(dir: &str) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|is| ["html", "js", "css"].iter().any(|known| is == *known)) {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // This fails if the directory exists or the source is read-only. The build works in both cases.
    create_empty_dist().ok();
    println!("cargo::rerun-if-changed={DIST}");
    println!("cargo::rerun-if-changed={PLACEHOLDER}");
    let dir = if Path::new(DIST).join("index.html").exists() { DIST } else { PLACEHOLDER };
    let mut hash = DefaultHasher::new();
    let mut list = String::new();
    for path in files(dir)? {
        let name = path.strip_prefix(dir)?;
        (name, fs::read(&path)?).hash(&mut hash);
        list += &format!(r#"({name:?}, include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/", {path:?}))),"#);
    }
    println!("cargo::rustc-env=COVEY_BUILD={}-{:016x}", env::var("CARGO_PKG_VERSION")?, hash.finish());
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("files.rs"), format!("&[{list}]"))?)
}
