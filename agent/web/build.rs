//! Lists the files of `page/` for `src/page.rs`, and computes the build id.

use std::{
    env, fs,
    hash::{DefaultHasher, Hash, Hasher},
    io,
    path::{Path, PathBuf},
};

fn files(dir: &Path, found: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            files(&path, found)?;
        } else if path.extension().is_some_and(|is| ["html", "js", "css"].iter().any(|known| is == *known)) {
            found.push(path);
        }
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=page");
    let mut paths = Vec::new();
    let mut hash = DefaultHasher::new();
    let mut list = String::new();
    files(Path::new("page"), &mut paths)?;
    paths.sort();
    for path in &paths {
        let name = path.strip_prefix("page")?;
        (name, fs::read(path)?).hash(&mut hash);
        list += &format!(r#"({name:?}, include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/", {path:?}))),"#);
    }
    println!("cargo::rustc-env=COVEY_BUILD={}-{:016x}", env::var("CARGO_PKG_VERSION")?, hash.finish());
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("files.rs"), format!("&[{list}]"))?)
}
