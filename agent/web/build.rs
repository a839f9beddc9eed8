//! Lists the files of the page for `src/page.rs`, and computes the build id. Builds the page first unless `make page` has
//! done so, because `cargo install` runs nothing else.

use std::{
    env,
    error::Error,
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    io,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, UNIX_EPOCH},
};

/// The output of `make page`.
const DIST: &str = "page/dist";
/// What the bundler needs from the directory `page`.
const SOURCES: [&str; 7] =
    ["build.ts", "bundle.ts", "index.html", "package.json", "package-lock.json", "src", "tsconfig.json"];
const NODE_VERSION: u32 = 26;
/// Takes the place of the page on a machine without Node.js.
const PLACEHOLDER: &str = "src/placeholder";
/// On Windows, npm is a script, which `Command` finds only by its full name.
const NPM: &str = if cfg!(windows) { "npm.cmd" } else { "npm" };

/// Cargo runs this script for every build if it watches a path that is missing, so an empty directory stands in.
/// The directory is backdated, because cargo would take a new one for a change.
fn create_empty_dist() -> io::Result<()> {
    fs::create_dir(DIST)?;
    fs::File::open(DIST)?.set_modified(UNIX_EPOCH + Duration::from_secs(1))
}

fn files(dir: &Path) -> io::Result<Vec<PathBuf>> {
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

fn has_node() -> bool {
    let version = |program: &str| Command::new(program).arg("--version").output().ok();
    let major = |text: String| text.strip_prefix('v')?.split('.').next()?.parse().ok();
    let node = version("node").and_then(|output| major(String::from_utf8(output.stdout).ok()?));
    node >= Some(NODE_VERSION) && version(NPM).is_some()
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        copy(&from.join(&name), &to.join(&name))?;
    }
    Ok(())
}

/// Builds the page in the directory `work`, because the sources may be in cargo's cache. Returns the built page.
fn build_page(work: &Path) -> Result<PathBuf, Box<dyn Error>> {
    fs::create_dir_all(work)?;
    for name in SOURCES {
        println!("cargo::rerun-if-changed=page/{name}");
        copy(&Path::new("page").join(name), &work.join(name))?;
    }
    let install = [NPM, "ci", "--include=dev", "--ignore-scripts", "--no-audit", "--no-fund"];
    for words in [&install[..], &["node", "build.ts"]] {
        if !Command::new(words[0]).args(&words[1..]).current_dir(work).status()?.success() {
            return Err(
                format!("cannot build the web page: `{}` has failed (see above)", words.join(" ")).into()
            );
        }
    }
    Ok(work.join("dist"))
}

fn main() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    // This fails if the directory exists or the source is read-only. The build works in both cases.
    create_empty_dist().ok();
    println!("cargo::rerun-if-changed={DIST}");
    let dir = if Path::new(DIST).join("index.html").exists() {
        PathBuf::from(DIST)
    } else if has_node() {
        build_page(&out.join("page"))?
    } else {
        println!(
            "cargo::warning=covey will lack its web page, because Node.js {NODE_VERSION} or later with npm is missing. \
             Install it from https://nodejs.org, and build covey again."
        );
        // Cargo runs this script for every build if it watches a missing path, so the next build looks for Node.js again.
        println!("cargo::rerun-if-changed={DIST}/index.html");
        PathBuf::from(PLACEHOLDER)
    };
    let mut hash = DefaultHasher::new();
    let mut list = String::new();
    for path in files(&dir)? {
        let name = path.strip_prefix(&dir)?;
        (name, fs::read(&path)?).hash(&mut hash);
        let base = if path.is_absolute() { "" } else { r#"env!("CARGO_MANIFEST_DIR"), "/", "# };
        list += &format!("({name:?}, include_str!(concat!({base}{path:?}))),");
    }
    println!("cargo::rustc-env=COVEY_BUILD={}-{:016x}", env::var("CARGO_PKG_VERSION")?, hash.finish());
    Ok(fs::write(out.join("files.rs"), format!("&[{list}]"))?)
}
