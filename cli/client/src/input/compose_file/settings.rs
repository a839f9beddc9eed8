//! The variables of the client and of `.env`, and Compose's own settings among them, such as `COMPOSE_FILE`.

use std::{
    collections::BTreeMap,
    env,
    path::{Path, PathBuf},
};

use compose::{FILES_VARIABLE, Input};

use super::{disk::RealDisk, failure, within};
use crate::failure::Failure;

const PATH_SEPARATOR: &str = if cfg!(windows) { ";" } else { ":" };

/// Returns an input that has only the client's variables, and the files that replace `.env`.
pub(crate) fn of_client(env_files: &[PathBuf]) -> Input {
    let mut input = Input { env_files: env_files.to_vec(), ..Input::default() };
    // `sudo` removes the variable, which would turn `$PWD/data` into the node's `/data`.
    let working_directory = env::current_dir().ok().filter(|_| cfg!(unix));
    input
        .variables
        .extend(working_directory.map(|path| ("PWD".to_owned(), path.to_string_lossy().into_owned())));
    if within::current().is_none() {
        let own =
            env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        input.variables.extend(own);
    }
    if let Some(listed) = input.variables.get("COMPOSE_ENV_FILES").filter(|_| env_files.is_empty()) {
        input.env_files = listed.split(',').filter(|path| !path.is_empty()).map(PathBuf::from).collect();
    }
    input
}

/// Returns the folder whose `.env` may choose the files: that of `--within`, or else the current one, as an empty path.
pub(crate) fn folder() -> PathBuf {
    let root = within::current().map(|within| within.root.clone());
    root.filter(|root| env::current_dir().ok().as_ref() != Some(root)).unwrap_or_default()
}

/// Returns the client's variables and those of `.env`, for a project whose files are in `folder`.
fn in_folder(folder: &Path, env_files: &[PathBuf]) -> Result<BTreeMap<String, String>, Failure> {
    let first = folder.join("compose.yaml");
    let input = Input { files: vec![first.clone()], ..of_client(env_files) };
    compose::environment(&input, &RealDisk::of(&input, &first)).map_err(failure)
}

/// Evaluates options of the form `NAME[=VALUE]`. A name alone takes its value from `known`, and is skipped if it has none.
pub(crate) fn assigned(options: &[String], known: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let assignment = |option: &String| match option.split_once('=') {
        Some((name, value)) => Some((name.to_owned(), value.to_owned())),
        None => Some((option.clone(), known.get(option)?.clone())),
    };
    options.iter().filter_map(assignment).collect()
}

/// Adds the variables of a file that are not set yet.
pub(crate) fn with_file(
    variables: BTreeMap<String, String>,
    file: &Path,
) -> Result<BTreeMap<String, String>, Failure> {
    let input = Input { variables, env_files: vec![file.to_owned()], ..Input::default() };
    compose::environment(&input, &RealDisk::of(&input, file)).map_err(failure)
}

/// Returns the files that `COMPOSE_FILE` names, in the environment or in the `.env` of `folder`.
pub(crate) fn files(folder: &Path, env_files: &[PathBuf]) -> Result<Option<Vec<String>>, Failure> {
    let values = in_folder(folder, env_files)?;
    let value = |name: &str| values.get(name).map(String::as_str).filter(|value| !value.is_empty());
    let separator = value("COMPOSE_PATH_SEPARATOR").unwrap_or(PATH_SEPARATOR);
    let base = self::folder();
    let resolve = |file: &str| base.join(file).display().to_string();
    Ok(value(FILES_VARIABLE).map(|files| files.split(separator).map(resolve).collect()))
}
