//! Errors of the history.

use rusqlite::ErrorCode;

/// Why the history could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Sqlite(#[from] rusqlite::Error),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("{0}")]
    Refused(&'static str),
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// Returns whether the file is corrupt, so that a retry cannot succeed.
    pub(crate) fn is_damage(&self) -> bool {
        use rusqlite::Error::{InvalidColumnType, QueryReturnedNoRows};
        let Error::Sqlite(error) = self else { return false };
        matches!(error, InvalidColumnType(..) | QueryReturnedNoRows)
            || matches!(error.sqlite_error_code(), Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase))
    }
}
