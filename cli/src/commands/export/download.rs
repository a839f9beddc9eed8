//! Reads the rows of statements, and writes them to a file.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, IsTerminal, Write},
    ops::ControlFlow,
    path::{Path, PathBuf},
};

use placement::ledger::Refusal;
use query::{
    export::{Encoder, Format},
    tables::Table,
};
use serde_json::Value;
use tempfile::NamedTempFile;
use wire::{
    Call, Reply,
    sql::{ExportPart, SqlCall},
};

use crate::{
    failure::Failure,
    session::{ReplyReader, Session},
};

pub(super) struct Download<'a> {
    session: &'a Session,
    /// The nodes that have not answered to one of the statements.
    pub(super) missing: BTreeSet<String>,
}

struct Reader<F> {
    sql: String,
    rows: u64,
    take: F,
}

impl<F: FnMut(ExportPart) -> Result<(), Failure>> ReplyReader for Reader<F> {
    fn call(&self) -> Call {
        Call::Export(SqlCall { sql: self.sql.clone(), timeout_ms: None })
    }

    fn read(&mut self, reply: Reply) -> Result<ControlFlow<()>, Failure> {
        if let Reply::Item(part) = reply {
            let invalid = |error: serde_json::Error| Failure::InvalidAnswer {
                place: "the node".into(),
                what: error.to_string(),
            };
            let part: ExportPart = serde_json::from_value(part).map_err(invalid)?;
            // After a broken connection the statement begins again, and its rows may have another order.
            if part.offset != self.rows {
                let message = format!("the connection broke after {} rows", self.rows);
                return Err(Refusal::new("failed", message, Some("repeat the command")).into());
            }
            self.rows += part.rows.len() as u64;
            (self.take)(part)?;
        }
        Ok(ControlFlow::Continue(()))
    }
}

impl<'a> Download<'a> {
    pub(super) fn new(session: &'a Session) -> Download<'a> {
        Download { session, missing: BTreeSet::new() }
    }

    /// Calls `take` with each part of the result. There is at least one.
    pub(super) async fn each(
        &mut self,
        sql: String,
        mut take: impl FnMut(ExportPart) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let missing = &mut self.missing;
        let take = |part: ExportPart| {
            missing.extend(part.missing.iter().cloned());
            take(part)
        };
        self.session.follow(&mut Reader { sql, rows: 0, take }).await
    }

    /// All rows of the result.
    pub(super) async fn all(&mut self, sql: String) -> Result<Vec<Vec<Value>>, Failure> {
        let mut rows = Vec::new();
        let take = |part: ExportPart| {
            rows.extend(part.rows);
            Ok(())
        };
        self.each(sql, take).await?;
        Ok(rows)
    }
}

/// Standard output, or a file that gets its name when it is complete. Only its owner can read that.
pub(super) struct Destination {
    file: Option<(PathBuf, NamedTempFile)>,
    format: Format,
    table: Option<&'static Table>,
    encoder: Option<Encoder>,
    rows: u64,
}

pub(super) fn unwritable(path: &Path, why: &io::Error) -> Failure {
    Refusal::new("io", format_args!("cannot write {}: {why}", path.display()), None).into()
}

impl Destination {
    /// `table`: the one that the columns are of, if any.
    pub(super) fn new(
        path: Option<&Path>,
        format: Format,
        table: Option<&'static Table>,
    ) -> Result<Self, Failure> {
        let create = |path: &Path| -> io::Result<NamedTempFile> {
            if fs::symlink_metadata(path).is_ok_and(|there| !there.is_file()) {
                return Err(io::Error::other("it is not a regular file"));
            }
            let path = std::path::absolute(path)?;
            NamedTempFile::new_in(path.parent().unwrap_or(&path).canonicalize()?)
        };
        let file = match path {
            Some(path) => Some((path.to_owned(), create(path).map_err(|why| unwritable(path, &why))?)),
            None if format == Format::Avro && io::stdout().is_terminal() => {
                return Err(Failure::Arguments("Avro is not for a terminal: give -o FILE".into()));
            }
            None => None,
        };
        Ok(Destination { file, format, table, encoder: None, rows: 0 })
    }

    pub(super) fn write(&mut self, part: ExportPart) -> Result<(), Failure> {
        let (encoder, mut bytes) = match self.encoder.take() {
            Some(encoder) => (encoder, Vec::new()),
            None => Encoder::new(self.format, &part.columns, self.table)?,
        };
        bytes.extend(encoder.rows(&part.rows)?);
        (self.encoder, self.rows) = (Some(encoder), self.rows + part.rows.len() as u64);
        match &mut self.file {
            Some((path, file)) => file.write_all(&bytes).map_err(|why| unwritable(path, &why)),
            None => Ok(io::stdout().write_all(&bytes)?),
        }
    }

    /// Returns the number of rows.
    pub(super) fn finish(self) -> Result<u64, Failure> {
        match self.file {
            Some((path, file)) => {
                let saved = file.as_file().sync_all().and_then(|()| Ok(file.persist(&path)?));
                saved.map_err(|why| unwritable(&path, &why))?;
            }
            None => io::stdout().flush()?,
        }
        Ok(self.rows)
    }
}
