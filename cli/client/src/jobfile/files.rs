//! Implements the `from` key of `files`, which embeds files and directories from the client's machine in the
//! job document.

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use model::job::{
    DocumentError, PathSegment,
    document::{CONTENT_KEYS, MAX_DOCUMENT_BYTES, MAX_FILES},
};
use serde_json::{Value, json};

use super::readable::{Readable, unreadable};
use crate::os;

/// Returns the `files` items that place a file, or a whole directory tree, at `target` in a task.
///
/// Symbolic links are followed. Every user in the task may read the files, and may execute those that are
/// executable by their owner. `check` is called with each path before it is read, and may refuse it.
///
/// # Errors
/// Returns a complete sentence if the source cannot be read or is too large for a job.
pub(crate) fn entries(
    source: &Path,
    target: &str,
    check: impl Fn(&Path) -> io::Result<()>,
) -> io::Result<Vec<Value>> {
    let mut found = Vec::new();
    let mut left = MAX_DOCUMENT_BYTES;
    let mut rest = vec![(source.to_path_buf(), target.trim_end_matches('/').to_owned())];
    while let Some((at, path)) = rest.pop() {
        let failed = |error| unreadable(&at, error);
        check(&at)?;
        let meta = fs::metadata(&at).map_err(failed)?;
        if meta.is_dir() {
            let names =
                fs::read_dir(&at).map_err(failed)?.take(MAX_FILES).map(|entry| Ok(entry?.file_name()));
            let mut names = names.collect::<io::Result<Vec<_>>>().map_err(failed)?;
            names.sort();
            rest.extend(names.iter().rev().map(|name| (at.join(name), format!("{path}/{}", name.display()))));
            found.push(json!({"path": path, "directory": true}));
        } else if meta.is_file() {
            let bytes = File::open(&at).and_then(|file| super::read_limited(file, left as u64));
            let (key, text) = match String::from_utf8(bytes.map_err(failed)?) {
                Ok(text) if !text.contains('\0') => ("content", text),
                Ok(text) => ("base64", api::Secret::encode(text.as_bytes()).0),
                Err(other) => ("base64", api::Secret::encode(other.as_bytes()).0),
            };
            left = left.checked_sub(text.len()).ok_or_else(|| too_large(source))?;
            let mut item = json!({"path": path, key: text});
            if os::is_executable(&meta) {
                item["mode"] = "0555".into();
            }
            found.push(item);
        } else {
            return Err(io::Error::other(format!("{} is neither a file nor a directory", at.display())));
        }
        if found.len() + rest.len() > MAX_FILES {
            return Err(too_large(source));
        }
    }
    Ok(found)
}

/// Like [`entries`], but the items keep their modes. Fails if the directory has a link or a special mode bit.
///
/// An item has an owner only if others lack some of the owner's access, so that a colleague's clone gives the same items.
#[cfg(target_os = "linux")]
pub(crate) fn entries_with_modes(source: &Path, target: &str) -> io::Result<Vec<Value>> {
    use std::{cell::RefCell, os::unix::fs::MetadataExt as _};

    let seen = RefCell::new(Vec::new());
    let mut items = entries(source, target, |path| {
        let meta = if path == source { fs::metadata(path)? } else { fs::symlink_metadata(path)? };
        if meta.is_symlink() || meta.mode() & 0o7000 != 0 {
            return Err(io::Error::other(format!("{} does not fit into `files`", path.display())));
        }
        seen.borrow_mut().push(meta);
        Ok(())
    })?;
    for (item, meta) in items.iter_mut().zip(seen.into_inner()) {
        let mode = meta.mode() & 0o777;
        item["mode"] = format!("{mode:04o}").into();
        if (mode >> 6) & !mode & 0o5 != 0 {
            // A container has no higher ids.
            item["uid"] = u16::try_from(meta.uid()).unwrap_or(0).into();
            item["gid"] = u16::try_from(meta.gid()).unwrap_or(0).into();
        }
    }
    Ok(items)
}

fn too_large(source: &Path) -> io::Error {
    let most = MAX_DOCUMENT_BYTES >> 10;
    let source = source.display();
    io::Error::other(format!(
        "{source} is too large for a job, which may have {MAX_FILES} files and {most} KiB"
    ))
}

/// Replaces each `from` in a document with the files that it names. Relative paths are resolved against
/// `directory`.
pub(super) fn read_all(
    document: &mut Value,
    directory: &Path,
    readable: &Readable,
) -> Result<(), DocumentError> {
    let key = |name: &str| PathSegment::Key(name.into());
    let overrides = 0..document["override"].as_array().map_or(0, Vec::len);
    let overrides =
        overrides.map(|n| (format!("/override/{n}"), vec![key("override"), PathSegment::Index(n)]));
    for (pointer, table) in [("/task".into(), vec![key("task")])].into_iter().chain(overrides) {
        let Some(Value::Array(files)) = document.pointer_mut(&format!("{pointer}/files")) else { continue };
        for at in 0..files.len() {
            let mut items = read_one(&files[at], directory, readable).map_err(|why| DocumentError {
                path: [&table[..], &[key("files"), PathSegment::Index(at), key("from")]].concat(),
                about_key: false,
                message: why.to_string(),
                hint: None,
            })?;
            // Keep the original items at their indexes, so that later errors point to the right lines.
            files[at] = items.remove(0);
            files.extend(items);
            if files.len() > MAX_FILES {
                break;
            }
        }
    }
    Ok(())
}

/// Expands one `files` item into one or more items, each of which inherits the applicable keys of `item`.
fn read_one(item: &Value, directory: &Path, readable: &Readable) -> io::Result<Vec<Value>> {
    let Some(from) = item.get("from") else { return Ok(vec![item.clone()]) };
    let (Some(from), Some(path)) = (from.as_str(), item["path"].as_str()) else {
        return Err(io::Error::other("`from` and `path` must both be strings"));
    };
    if CONTENT_KEYS.iter().chain(&["directory"]).any(|key| item.get(key).is_some()) {
        return Err(io::Error::other("a file has only one of `content`, `from`, `base64` and `directory`"));
    }
    let mut items = entries(&directory.join(from), path, |source| readable.check(source))?;
    for new in &mut items {
        for (key, value) in item.as_object().into_iter().flatten() {
            let applies = match key.as_str() {
                "from" | "path" => false,
                "mode" => new.get("directory").is_none(),
                "template" => new.get("content").is_some(),
                _ => true,
            };
            if applies {
                new[key] = value.clone();
            }
        }
    }
    Ok(items)
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::{
        fs::{PermissionsExt as _, symlink},
        net::UnixListener,
    };

    use super::*;

    fn files_of(dir: &Path, item: &str) -> Result<Value, crate::jobfile::JobFileError> {
        let file = dir.join("job.toml");
        fs::write(&file, format!("name = 'a'\n[task]\nimage = 'a'\nfiles = [{item}]\n")).unwrap();
        let read = crate::jobfile::read(&file, &[])?.remove(0);
        Ok(read.document["task"]["files"].clone())
    }

    #[test]
    fn a_directory_beside_the_job_file_is_sent_with_all_that_is_in_it() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("conf/bin")).unwrap();
        fs::write(dir.path().join("conf/a"), "$text").unwrap();
        fs::write(dir.path().join("conf/bin/b"), [0xff, 0]).unwrap();
        fs::set_permissions(dir.path().join("conf/bin/b"), fs::Permissions::from_mode(0o700)).unwrap();
        let wanted = json!([
            {"path": "/etc/c", "directory": true, "signal": "SIGHUP"},
            {"path": "/etc/c/a", "content": "$text", "signal": "SIGHUP", "template": true},
            {"path": "/etc/c/bin", "directory": true, "signal": "SIGHUP"},
            {"path": "/etc/c/bin/b", "base64": "/wA=", "mode": "0555", "signal": "SIGHUP"},
        ]);
        let item = "{ path = '/etc/c/', from = 'conf', signal = 'SIGHUP', template = true }";
        assert_eq!(files_of(dir.path(), item).unwrap(), wanted);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_folder_keeps_its_modes_and_is_not_embedded_with_a_link() {
        let dir = tempfile::tempdir().unwrap();
        for (name, mode) in [("key", 0o600), ("page", 0o644)] {
            fs::write(dir.path().join(name), "").unwrap();
            fs::set_permissions(dir.path().join(name), fs::Permissions::from_mode(mode)).unwrap();
        }
        let items = entries_with_modes(dir.path(), "/a").unwrap();
        assert!(items[1]["mode"] == "0600" && items[1]["uid"].is_number(), "{items:?}");
        assert_eq!(items[2], json!({"path": "/a/page", "content": "", "mode": "0644"}));
        symlink("key", dir.path().join("link")).unwrap();
        assert!(entries_with_modes(dir.path(), "/a").is_err());
    }

    #[test]
    fn a_job_file_reads_outside_its_folder_only_what_the_user_allows() {
        let home = tempfile::tempdir().unwrap();
        let folder = home.path().join("job");
        let key = home.path().join("job-key");
        fs::create_dir_all(folder.join("conf")).unwrap();
        fs::write(&key, "private").unwrap();
        symlink(&key, folder.join("conf/link")).unwrap();
        symlink("..", folder.join("up")).unwrap();
        symlink("job.toml", folder.join("inside")).unwrap();
        let of = |from: &str| files_of(&folder, &format!("{{ path = '/a', from = '{from}' }}"));
        let allowed = [key.clone()];
        for from in ["../job-key", key.to_str().unwrap(), "conf/link", "conf", "up/job-key"] {
            let error = of(from).unwrap_err().to_string();
            assert!(
                error.contains("job-key is outside the folder") && error.contains("--allow-read"),
                "{error}"
            );
            crate::jobfile::read_allowing(&folder.join("job.toml"), &allowed, &[]).unwrap();
        }
        of("conf/../inside").unwrap();
    }

    #[test]
    fn what_cannot_be_sent_is_refused_with_its_line() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("large"), "x".repeat(10_000_000)).unwrap();
        fs::write(dir.path().join("fits"), "x".repeat(200_000)).unwrap();
        let of = |from: &str| files_of(dir.path(), &format!("{{ path = '/a', from = '{from}' }}"));
        let _socket = UnixListener::bind(dir.path().join("socket")).unwrap();
        assert!(of("fits").is_ok());
        for (from, why) in [("large", "is too large"), ("none", "No such file"), ("socket", "neither a file")]
        {
            let error = of(from).unwrap_err().to_string();
            assert!(error.contains("job.toml:4:") && error.contains(why), "{error}");
        }
    }
}
