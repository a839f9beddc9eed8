//! Errors in the agent's options and configuration file.

use std::{io, path::PathBuf};

use cli::{
    context::token::{TOKEN_VARIABLE, TokenError},
    failure::Failure,
};
use model::error::ErrorCode;

/// Why the agent's configuration is not valid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error("cannot read {path}: {source}")]
    Read { path: PathBuf, source: io::Error },
    #[error("{path}: {why}")]
    Value { path: PathBuf, why: String },
    #[error("no data directory: give --data DIR, or data = \"DIR\" in {path}")]
    NoData { path: PathBuf },
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(
        "joining a cell needs a token (--token TOKEN, --token @FILE or {TOKEN_VARIABLE}): create one with `covey cell token` on a node of the cell"
    )]
    NoToken,
    #[error("--token is only used to join a cell: name one of its nodes with --join HOST:PORT")]
    NoJoin,
}

impl From<ConfigError> for Failure {
    fn from(why: ConfigError) -> Failure {
        // The message already says what to do.
        Failure::new(ErrorCode::Invalid, why.to_string(), None)
    }
}
