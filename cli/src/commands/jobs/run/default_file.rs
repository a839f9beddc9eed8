//! Finds the Compose file for a command that names none.

use std::{
    env,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use crate::{failure::Failure, output::printable};

/// In order of preference.
const NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"];

/// Returns the files in `COMPOSE_FILE`, or else the nearest Compose file.
pub(crate) fn default_files() -> Result<Vec<String>, Failure> {
    if let Some(files) = env::var("COMPOSE_FILE").ok().filter(|files| !files.is_empty()) {
        return Ok(files.split(':').map(String::from).collect());
    }
    let here = env::current_dir().map_err(Failure::system("find the current directory"))?;
    let Some(file) = nearest(&here) else {
        let message = "there is no compose.yaml in this directory or above it; name a file (`covey run` also takes an image)";
        return Err(Failure::Arguments(message.into()));
    };
    if let Ok(name) = file.strip_prefix(&here) {
        return Ok(vec![name.display().to_string()]);
    }
    let path = file.display().to_string();
    // Anybody can put a file into a directory such as /tmp.
    let owner = |path: &Path| path.symlink_metadata().ok().map(|metadata| metadata.uid());
    if owner(&file) != owner(&here) {
        let message = format!("{path} and this directory have different owners; name the file to run it");
        return Err(Failure::Arguments(message));
    }
    say!("covey: using {}", printable(&path));
    Ok(vec![path])
}

fn nearest(start: &Path) -> Option<PathBuf> {
    start.ancestors().flat_map(|directory| NAMES.map(|name| directory.join(name))).find(|file| file.is_file())
}

#[cfg(test)]
mod tests {
    use std::{fs, io};

    use super::*;

    #[test]
    fn the_nearest_file_with_the_preferred_name_is_found() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let below = root.path().join("src");
        fs::create_dir(&below)?;
        for name in ["docker-compose.yml", "compose.yaml", "src/compose.yml"] {
            fs::write(root.path().join(name), "")?;
            assert_eq!(nearest(&below), Some(root.path().join(name)));
        }
        Ok(())
    }
}
