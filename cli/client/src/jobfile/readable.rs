//! Which of the client's files a job file may read. A job file can come from a stranger, who must not get the
//! keys of the user who runs it.

use std::{
    io,
    path::{Path, PathBuf},
};

/// Directories and files, with their symbolic links resolved.
pub(crate) struct Readable {
    roots: Vec<PathBuf>,
}

impl Readable {
    /// Allows everything below `folder` and below each path in `further`. A missing path allows nothing.
    pub(crate) fn new(folder: &Path, further: &[PathBuf]) -> Readable {
        // The parent of a bare file name is the empty path, which cannot be resolved.
        let folder = Path::new(".").join(folder);
        let mut readable = Readable::only(further);
        readable.roots.extend(folder.canonicalize().ok());
        readable
    }

    /// Allows everything below `paths`.
    pub(super) fn only(paths: &[PathBuf]) -> Readable {
        Readable { roots: paths.iter().filter_map(|path| path.canonicalize().ok()).collect() }
    }

    /// Returns where `path` really is, if that is outside of all that is allowed.
    pub(crate) fn outside(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        let real = path.canonicalize()?;
        let is_inside = self.roots.iter().any(|root| real.starts_with(root));
        Ok((!is_inside).then_some(real))
    }

    /// Fails with a complete sentence unless `path` may be read.
    pub(super) fn check(&self, path: &Path) -> io::Result<()> {
        let Some(real) = self.outside(path).map_err(|error| unreadable(path, error))? else { return Ok(()) };
        Err(io::Error::other(format!(
            "{0} is outside the folder of the job file; if the job should get it, add --allow-read {0}",
            real.display()
        )))
    }
}

pub(super) fn unreadable(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot read {}: {error}", path.display()))
}
