//! Finds the Compose file for a command that names none.

use std::{
    env,
    ffi::OsString,
    path::{Path, PathBuf},
};

use crate::{
    args::{Verb, jobs::targets::Name, short_forms::has_verb},
    commands::jobs::project,
    failure::Failure,
    input::compose_file::{settings, within},
    os,
    output::printable,
};

/// In order of preference.
const NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// Makes the Compose file the target of `logs`, `start`, `wait`, `rollback` or `down`, if `line` names none.
///
/// `stop`, `restart` and `rm` need a name, so that `covey stop $(covey ps -q …)` does nothing if the list is empty.
pub(crate) fn add_default_target(verb: &mut Verb, line: &[OsString]) -> Result<(), Failure> {
    let advice = "name a job, a stack or a file, or use -l";
    let targets = match verb {
        Verb::Logs(args) => &mut args.targets,
        Verb::Start(args) => &mut args.targets,
        Verb::Wait(args) => &mut args.targets,
        Verb::Rollback(args) if args.lacks_target() => {
            args.add_files(find_files(advice, &[])?);
            return Ok(());
        }
        Verb::Rm(args) if has_verb(line, "down") => {
            args.force |= project::names_only_services(&args.targets);
            &mut args.targets
        }
        _ => return Ok(()),
    };
    if targets.is_empty() {
        targets.names = find_files(advice, &[])?.into_iter().map(Name::File).collect();
    }
    Ok(())
}

/// Returns the files in `COMPOSE_FILE`, or else the nearest Compose file. `env_files` replace `.env`.
pub(crate) fn default_files(env_files: &[PathBuf]) -> Result<Vec<String>, Failure> {
    find_files("name a file (`covey run` also takes an image)", env_files)
}

/// Like [`default_files`], for a command that takes the name of a stack.
pub(crate) fn files_of_default_stack() -> Result<Vec<String>, Failure> {
    find_files("name a stack", &[])
}

/// Returns the files that [`default_files`] would, but prints nothing.
pub(crate) fn files_if_any(env_files: &[PathBuf]) -> Option<Vec<String>> {
    settings::files(&settings::folder(), env_files).ok().flatten().or_else(files_within).or_else(|| {
        let here = env::current_dir().ok()?;
        let file =
            nearest(&here).filter(|file| file.starts_with(&here) || os::have_same_owner(file, &here))?;
        Some(vec![file.display().to_string()])
    })
}

/// Returns the Compose file in `directory`.
pub(crate) fn files_in(directory: &Path) -> Result<Vec<String>, Failure> {
    let file = NAMES.iter().map(|name| directory.join(name)).find(|file| file.is_file());
    let missing = || Failure::Arguments(format!("there is no compose.yaml in {}", directory.display()));
    Ok(vec![file.ok_or_else(missing)?.display().to_string()])
}

/// Returns the Compose file at the top of the folder of `--within`. Its reader reports if it is missing.
fn files_within() -> Option<Vec<String>> {
    let root = &within::current()?.root;
    let name = NAMES.into_iter().find(|name| root.join(name).symlink_metadata().is_ok());
    Some(vec![settings::folder().join(name.unwrap_or(NAMES[0])).display().to_string()])
}

/// `advice` tells the user what to do if there is no file.
fn find_files(advice: &str, env_files: &[PathBuf]) -> Result<Vec<String>, Failure> {
    if let Some(files) = settings::files(&settings::folder(), env_files)?.or_else(files_within) {
        return Ok(files);
    }
    let here = env::current_dir().map_err(Failure::system("find the current directory"))?;
    let Some(file) = nearest(&here) else {
        let message = format!("there is no compose.yaml in this directory or above it; {advice}");
        return Err(Failure::Arguments(message));
    };
    if let Ok(name) = file.strip_prefix(&here) {
        return Ok(vec![name.display().to_string()]);
    }
    let path = file.display().to_string();
    // Anybody can put a file into a directory such as /tmp.
    if !os::have_same_owner(&file, &here) {
        let message = format!("{path} and this directory have different owners; name the file to use it");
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
    fn only_the_verb_tells_down_from_rm() {
        assert!(has_verb(&["covey", "--node", "n1", "down"].map(OsString::from), "down"));
        assert!(!has_verb(&["covey", "--node", "down", "rm"].map(OsString::from), "down"));
    }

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
