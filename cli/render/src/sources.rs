//! Reads a configuration's files, which must all be within the first file's folder.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
};

use sha2::{Digest, Sha256};

use crate::message::Source;

/// The maximum size of one file.
const MAX_FILE_BYTES: u64 = 1 << 20;
const MAX_FILES: usize = 10_000;

pub(crate) struct Sources {
    /// The first file's folder, with symbolic links resolved.
    root: PathBuf,
    /// The first file's folder as the user wrote it.
    shown: PathBuf,
    /// The files, in the order in which they were first read.
    pub(crate) files: Vec<Source>,
}

impl Sources {
    /// Reads the first file.
    ///
    /// # Errors
    /// The error text is meant to follow "cannot read FILE".
    pub(crate) fn open(first: &Path) -> io::Result<(Sources, Source)> {
        let real = fs::canonicalize(first)?;
        let root = real.parent().unwrap_or(Path::new("/")).to_owned();
        // If `first` is a link to a file elsewhere, use the folder of the link's target.
        let is_here = fs::canonicalize(folder(first)).is_ok_and(|folder| folder == root);
        let shown = if is_here { first.parent().unwrap_or(Path::new("")).to_owned() } else { root.clone() };
        let mut sources = Sources { root, shown, files: Vec::new() };
        let source = sources.read_at(&real)?;
        Ok((sources, source))
    }

    /// Reads a file that `from` loads. A path like `//x.star` is relative to the first file's folder, and any
    /// other path is relative to the folder of `from`.
    ///
    /// # Errors
    /// The error text is meant to follow "cannot read FILE".
    pub(crate) fn read(&mut self, path: &str, from: &str) -> io::Result<Source> {
        let wanted = match path.strip_prefix("//") {
            Some(path) => self.root.join(path.trim_start_matches('/')),
            None => {
                let from = Path::new(from);
                self.root.join(folder(from.strip_prefix(&self.shown).unwrap_or(from))).join(path)
            }
        };
        self.read_at(&fs::canonicalize(wanted)?)
    }

    fn read_at(&mut self, real: &Path) -> io::Result<Source> {
        let Ok(inside) = real.strip_prefix(&self.root) else {
            let root = self.root.display();
            return Err(io::Error::other(format!("it is outside of the folder of the first file, {root}")));
        };
        let name = self.shown.join(inside).display().to_string();
        if let Some(known) = self.files.iter().find(|file| file.name == name) {
            return Ok(known.clone());
        }
        if self.files.len() >= MAX_FILES {
            return Err(io::Error::other(format!("there are more than {MAX_FILES} files")));
        }
        // Reading from a pipe could block forever.
        if !fs::metadata(real).is_ok_and(|about| about.is_file()) {
            return Err(io::Error::other("it is not a file"));
        }
        let mut bytes = Vec::new();
        File::open(real)?.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > MAX_FILE_BYTES {
            return Err(io::Error::other(format!("it is larger than {} KiB", MAX_FILE_BYTES >> 10)));
        }
        let text = String::from_utf8(bytes).map_err(|_| io::Error::other("it is not valid UTF-8"))?;
        let source = Source { name, text };
        self.files.push(source.clone());
        Ok(source)
    }

    /// Returns the SHA-256 of all files' names and contents. It does not depend on where the folder is
    /// located.
    pub(crate) fn digest(&self) -> String {
        let mut files: Vec<(&str, &str)> =
            self.files.iter().map(|file| (self.inside(file), &*file.text)).collect();
        files.sort_unstable();
        let mut hash = Sha256::new();
        for part in files.into_iter().flat_map(|(name, text)| [name, text]) {
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        model::util::text::hex(&hash.finalize())
    }

    fn inside<'f>(&self, file: &'f Source) -> &'f str {
        let shown = self.shown.to_str().unwrap_or_default();
        file.name.strip_prefix(shown).unwrap_or(&file.name).trim_start_matches(std::path::is_separator)
    }
}

fn folder(file: &Path) -> &Path {
    file.parent().filter(|folder| *folder != Path::new("")).unwrap_or(Path::new("."))
}
