//! SQL over the history of a cell, and the formats of `covey export`. docs/sql.md describes both.
//!
//! - `tables` and `examples` say what can be asked
//! - `page` is the form in which rows travel; `rows` holds and sorts them
//! - `engine` runs a statement in SQLite. Its tables are virtual (`virtual_table`): SQLite says which columns and rows it needs
//! - `child` is the process in which that happens, and `message` what it and the agent say to each other

pub mod child;
mod engine;
pub mod examples;
pub mod export;
pub mod message;
pub mod page;
mod rows;
pub mod tables;
#[cfg(test)]
mod tests;
mod virtual_table;

use wire::sql::{SqlCatalog, SqlColumn, SqlTable};

/// All tables and examples.
pub fn catalog() -> SqlCatalog {
    let column = |column: &tables::Column| SqlColumn {
        name: column.name,
        kind: column.kind.name(),
        about: column.about,
    };
    let tables = tables::TABLES.iter().map(|table| SqlTable {
        name: table.name,
        about: table.about,
        columns: table.columns.iter().map(column).collect(),
    });
    SqlCatalog { tables: tables.collect(), examples: examples::EXAMPLES.to_vec() }
}
