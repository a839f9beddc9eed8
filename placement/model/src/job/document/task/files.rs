//! Parses the keys `files` and `secrets` of a task.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Included, Unbounded},
};

use super::command;
use crate::job::{
    Template,
    document::container::{absolute, reserved},
    expand,
    field::{DocumentError, Field, Table},
    files::{
        Content, File, Files, OnChange, Piece, SECRET_NAME_RULE, SECRETS_DIRECTORY, SecretVariable, is_below,
        is_secret_name,
    },
    keys::{FILE, SECRET, SIGNALS},
    name,
};

/// Maximum number of items in each of `files` and `secrets`.
pub const MAX_FILES: usize = 256;
/// Maximum length of a file name on Linux.
const MAX_NAME_BYTES: usize = 255;
/// Maximum number of components in a path. Each may become a directory in the node's memory.
const MAX_DEPTH: usize = 16;
/// Maximum length of a path. This leaves room for the run's directory within the node's limit of 4,096 bytes.
const MAX_PATH_BYTES: usize = 1024;
/// The highest id in a container's user namespace.
const MAX_ID: u32 = 0xffff;
const FILE_MODE: u32 = 0o444;
const DIRECTORY_MODE: u32 = 0o755;

/// Applies the keys that are present to `task`.
pub(super) fn read(table: &Table<'_>, task: &mut Template) -> Result<(), DocumentError> {
    let all = &mut task.container.files;
    if let Some(f) = table.get("files") {
        let items = f.list("a list of tables such as [{ path = \"/etc/a\", content = \"…\" }]", MAX_FILES)?;
        all.files = items.iter().map(file).collect::<Result<_, _>>()?;
    }
    if let Some(f) = table.get("secrets") {
        (all.secrets, all.variables) = Default::default();
        for item in f.list("a list of names such as [\"db-password\"]", MAX_FILES)? {
            secret(&item, all)?;
        }
        if all.secrets.iter().any(|file| is_below(&file.path, SECRETS_DIRECTORY)) {
            all.secrets.push(plain(SECRETS_DIRECTORY.into(), Content::Directory));
        }
    }
    // The base template is already consistent, so any conflict comes from a key in this table.
    let keys = ["secrets", "files", "volumes", "env", "command", "ports"];
    match (keys.iter().find_map(|key| table.get(key)), conflict(task)) {
        (Some(f), Some(problem)) => Err(f.invalid(problem)),
        _ => Ok(()),
    }
}

fn file(item: &Field<'_>) -> Result<File, DocumentError> {
    let table = item.table(&FILE)?;
    let path = path(&table.required("path", "say where the task sees it: path = \"/etc/app.conf\"")?)?;
    table.refuse(&["from"], "is only for TOML and JSON files that `covey run` reads", "use `content`")?;
    let is_template = table.flag("template")? == Some(true);
    let content = match (table.get("content"), table.get("base64"), table.flag("directory")? == Some(true)) {
        (Some(f), None, false) if is_template => Content::Template(pieces(&f)?.into()),
        _ if is_template => return Err(item.error("is a `template`, so it needs text in `content`", None)),
        (Some(f), None, false) => Content::Text(f.text("a string")?.into()),
        (None, Some(f), false) => Content::Base64(base64(&f)?.into()),
        (None, None, true) => Content::Directory,
        _ => return Err(item.error("needs one of `content`, `from`, `base64` and `directory`", None)),
    };
    let file = with_options(item, &table, plain(path, content))?;
    if file.on_change == OnChange::Restart && file.pieces().iter().any(|p| matches!(p, Piece::Label(_))) {
        let hint = "use `signal` or `command`";
        return Err(item.hinted("has `restart`, but changing a label never restarts a task", hint));
    }
    Ok(file)
}

fn secret(item: &Field<'_>, all: &mut Files) -> Result<(), DocumentError> {
    let default = |name: &str| plain(format!("{SECRETS_DIRECTORY}/{name}"), Content::Secret(name.into()));
    if let Some(name) = item.value.as_str() {
        all.secrets.push(default(secret_name(name, item)?));
        return Ok(());
    }
    let table = item.table(&SECRET)?;
    let called = table.required("name", "say which secret: name = \"db-password\"")?;
    let name = secret_name(called.text("a string")?, &called)?;
    let Some(f) = table.get("env") else {
        let mut file = with_options(item, &table, default(name))?;
        table.read("path", &mut file.path, path)?;
        all.secrets.push(file);
        return Ok(());
    };
    let of_files = ["path", "mode", "uid", "gid", "signal", "command"];
    table.refuse(&of_files, "is for a file, and `env` makes a variable", "list the secret twice for both")?;
    let variable = f.text("a string")?;
    if !name::is_variable(variable) || is_reserved_variable(variable) {
        let hint = "a name cannot contain `=`, and names that begin with COVEY_ or PORT_ are reserved";
        return Err(f.hinted(format_args!("cannot be `{variable}`"), hint));
    }
    let restart = table.flag("restart")?.unwrap_or(true);
    all.variables.push(SecretVariable { variable: variable.into(), secret: name.into(), restart });
    Ok(())
}

fn plain(path: String, content: Content) -> File {
    let mode = if content == Content::Directory { DIRECTORY_MODE } else { FILE_MODE };
    File { path, content, mode, uid: 0, gid: 0, on_change: OnChange::Nothing }
}

/// Applies the keys that files and secrets have in common.
fn with_options(item: &Field<'_>, table: &Table<'_>, file: File) -> Result<File, DocumentError> {
    let id = |key| table.get(key).map_or(Ok(0), |f| f.integer_u32(0..=MAX_ID));
    let on_change = match (table.get("signal"), table.get("command"), table.flag("restart")? == Some(true)) {
        (None, None, false) => OnChange::Nothing,
        (Some(f), None, false) => match f.text("a string")? {
            name if SIGNALS.contains(&name) => OnChange::Signal(name.into()),
            _ => return Err(f.error(format_args!("must be one of {}", SIGNALS.join(", ")), None)),
        },
        (None, Some(f), false) => OnChange::Command(command(&f)?),
        (None, None, true) => OnChange::Restart,
        _ => return Err(item.error("may have only one of `signal`, `command` and `restart`", None)),
    };
    let mode = table.get("mode").map_or(Ok(file.mode), |f| mode(&f))?;
    Ok(File { mode, uid: id("uid")?, gid: id("gid")?, on_change, ..file })
}

fn mode(f: &Field<'_>) -> Result<u32, DocumentError> {
    let text = f.text("octal digits in a string, such as \"0400\"")?;
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777);
    mode.ok_or_else(|| f.error(format_args!("must be from \"0000\" to \"0777\", not `{text}`"), None))
}

fn path(f: &Field<'_>) -> Result<String, DocumentError> {
    let path = normalize_path(&absolute(f)?);
    if path.is_empty() || reserved(&path) {
        return Err(f.error("is a path that every container mounts itself", None));
    }
    if path.split('/').any(|part| part.len() > MAX_NAME_BYTES) {
        return Err(f.error(format_args!("has a name of more than {MAX_NAME_BYTES} bytes"), None));
    }
    if path.len() > MAX_PATH_BYTES || path.matches('/').count() > MAX_DEPTH {
        let most = format_args!("may have at most {MAX_DEPTH} names, with {MAX_PATH_BYTES} bytes together");
        return Err(f.error(most, None));
    }
    Ok(path)
}

/// Removes `.` and empty components from a path.
fn normalize_path(path: &str) -> String {
    path.split('/').filter(|part| !matches!(*part, "" | ".")).flat_map(|part| ["/", part]).collect()
}

fn base64<'a>(f: &Field<'a>) -> Result<&'a str, DocumentError> {
    let text = f.text("a string")?;
    let digits = text.trim_end_matches('=');
    let is_valid = text.len() % 4 == 0
        && text.len() - digits.len() <= 2
        && digits.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'+' || b == b'/');
    if is_valid { Ok(text) } else { Err(f.error("must be base64 with padding, in one line", None)) }
}

fn secret_name<'a>(name: &'a str, f: &Field<'_>) -> Result<&'a str, DocumentError> {
    match is_secret_name(name) {
        true => Ok(name),
        false => Err(f.hinted(format_args!("cannot name the secret `{name}`"), SECRET_NAME_RULE)),
    }
}

/// Whether the name has the prefix of one of covey's own variables.
pub(super) fn is_reserved_variable(variable: &str) -> bool {
    variable.starts_with("COVEY_") || variable.starts_with("PORT_")
}

/// Splits a template at covey's own references. Every other `$` belongs to the program that reads the file.
fn pieces(f: &Field<'_>) -> Result<Vec<Piece>, DocumentError> {
    let mut parts = f.text("a string")?.split("${");
    let mut pieces = Vec::new();
    let mut text = parts.next().unwrap_or_default().to_string();
    for part in parts {
        let (reference, rest) = part.split_once('}').unwrap_or_default();
        let piece = match reference.split_once('.') {
            Some(("secret", name)) => Some(Piece::Secret(secret_name(name, f)?.into())),
            Some(("label", key)) if name::is_node_label(key) => Some(Piece::Label(key.into())),
            _ => is_reserved_variable(reference).then(|| Piece::Variable(reference.into())),
        };
        match piece {
            None => text.extend(["${", part]),
            // `$${…}` stands for `${…}`.
            Some(_) if text.ends_with('$') => text.extend(["{", part]),
            Some(piece) => pieces.extend([Piece::Text(std::mem::replace(&mut text, rest.into())), piece]),
        }
    }
    pieces.push(Piece::Text(text));
    Ok(pieces)
}

/// Returns the first conflict between the task's files or secrets and the rest of the task.
fn conflict(task: &Template) -> Option<String> {
    let all = &task.container.files;
    let volumes: BTreeSet<String> =
        task.container.volumes.iter().map(|volume| normalize_path(&volume.path)).collect();
    let paths: BTreeSet<&str> =
        all.entries().map(|file| &*file.path).chain(volumes.iter().map(|path| &**path)).collect();
    // Whether the last entry with this path is a directory.
    let mut seen = BTreeMap::new();
    for file in all.entries() {
        let path = &file.path;
        let is_directory = file.content == Content::Directory;
        let is_repeated = seen.insert(path, is_directory).is_some_and(|other| !(other && is_directory));
        if is_repeated || volumes.contains(path) {
            return Some(format!("two files, secrets or volumes have the path {path}"));
        }
        let inside = format!("{path}/");
        let next = paths.range::<str, _>((Included(&*inside), Unbounded)).next();
        if let Some(below) = next.filter(|other| !is_directory && is_below(other, path)) {
            return Some(format!("{path} is a file, so {below} cannot be in it"));
        }
        for piece in file.pieces() {
            if let Piece::Variable(name) = piece
                && !super::consistency::is_set(name, task)
            {
                return Some(format!("{path} uses ${{{name}}}, which covey does not set for this task"));
            }
        }
    }
    let texts = task.command.iter().flatten().chain(task.env.values()).filter(|_| !all.variables.is_empty());
    let used: Vec<&str> = texts.flat_map(|text| expand::variables(text).unwrap_or_default()).collect();
    all.variables.iter().enumerate().find_map(|(at, SecretVariable { variable, .. })| {
        if task.env.contains_key(variable) || all.variables[..at].iter().any(|o| o.variable == *variable) {
            return Some(format!("the variable {variable} is set twice"));
        }
        used.contains(&variable.as_str()).then(|| {
            format!(
                "${{{variable}}} is a secret, which only the program gets; write $${{{variable}}} for a shell"
            )
        })
    })
}
