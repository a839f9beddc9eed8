//! Reads the nodes and tasks of `covey-lab simulate placement` from CSV files.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    fs::File,
    io::{self, Read},
    path::Path,
};

use model::{
    error::ErrorCode,
    job::Band,
    resources::{CPU, MEMORY, Resources},
};
use placement::simulate::Node;
use test_vms::simulate::packing::Task;

use super::failure::Failure;

const MAX_FILE_BYTES: u64 = 64 << 20;
const MAX_ROWS: usize = 500_000;
const MAX_COLUMNS: usize = 100;
const MAX_AMOUNT: u64 = 1 << 32;
/// How many invalid lines an error lists. The rest are only counted.
const MAX_SHOWN_ERRORS: usize = 3;
const AMOUNT_COLUMNS: [&str; 3] = ["name", "cpu_milli", "memory_mib"];

/// Returns the error for an invalid input file of the placement simulation.
pub(crate) fn invalid(path: &Path, why: &str) -> Failure {
    let hint = "`covey-lab simulate placement --help` describes the CSV files";
    Failure::new(ErrorCode::Invalid, format!("{}: {why}", path.display()), Some(hint))
}

/// The fields of one line, by column name.
type Fields<'a> = BTreeMap<&'a str, &'a str>;

pub(crate) fn nodes(path: &Path) -> Result<Vec<Node>, Failure> {
    read(path, &[], |name, capacity, labels| {
        let labels = labels.into_iter().filter(|(_, value)| !value.is_empty());
        Ok(Node {
            name,
            capacity,
            labels: labels.map(|(label, value)| (label.into(), value.into())).collect(),
        })
    })
}

pub(crate) fn tasks(path: &Path) -> Result<Vec<Task>, Failure> {
    read(path, &["band", "priority"], |name, limit, mut fields| {
        let band = fields.remove("band").unwrap_or_default();
        let band: Band =
            band.parse().map_err(|_| invalid_field("band", band, "free, batch, production or monitoring"))?;
        let lowest = band.min_priority();
        let highest = band.min_priority() + 99;
        let priority = match fields.remove("priority").unwrap_or_default() {
            "" => band.default_priority(),
            text => (text.parse().ok().filter(|priority| (lowest..=highest).contains(priority))).ok_or_else(
                || invalid_field("priority", text, &format!("from {lowest} to {highest} in the band {band}")),
            )?,
        };
        match fields.keys().next() {
            Some(other) => {
                Err(format!("tasks have no column `{other:.40}`; a resource is written res:NAME").into())
            }
            None => Ok(Task { name, limit, band, priority }),
        }
    })
}

fn invalid_field(column: &str, text: &str, wanted: &str) -> Box<dyn Error> {
    format!("{column:.40} is `{text:.40}`: must be {wanted}").into()
}

/// Reads all rows, calling `make` with each row's name, resource amounts and remaining fields.
fn read<T>(
    path: &Path,
    required: &[&str],
    make: impl Fn(String, Resources, Fields<'_>) -> Result<T, Box<dyn Error>>,
) -> Result<Vec<T>, Failure> {
    let invalid = |why: String| invalid(path, &why);
    let text = File::open(path).and_then(|file| io::read_to_string(file.take(MAX_FILE_BYTES + 1)));
    let text = text.map_err(Failure::file("read", path))?;
    if text.len() as u64 > MAX_FILE_BYTES || text.lines().count() > MAX_ROWS + 1 {
        return Err(invalid(format!("it has more than {MAX_ROWS} rows or {} MiB", MAX_FILE_BYTES >> 20)));
    }
    // Some programs write a byte order mark first.
    let mut lines = text.trim_start_matches('\u{feff}').lines();
    let columns =
        header(lines.next().unwrap_or_default(), required).map_err(|why| invalid(why.to_string()))?;
    let mut all = Vec::new();
    let mut errors = Vec::new();
    let mut names = BTreeSet::new();
    for (line, number) in lines.zip(2..).filter(|(line, _)| !line.trim().is_empty()) {
        let made = row(line, &columns).and_then(|(name, amounts, others)| match names.insert(name) {
            true if !name.is_empty() => make(name.to_owned(), amounts, others),
            _ => Err(invalid_field("name", name, "non-empty and unique")),
        });
        match made {
            Ok(one) => all.push(one),
            Err(why) => errors.push(format!("line {number}: {why}")),
        }
    }
    if errors.len() > MAX_SHOWN_ERRORS {
        let more = errors.split_off(MAX_SHOWN_ERRORS).len();
        errors.push(format!("and {more} more"));
    }
    match (errors.is_empty(), all.is_empty()) {
        (false, _) => Err(invalid(errors.join("; "))),
        (_, true) => Err(invalid("it has only a header".into())),
        _ => Ok(all),
    }
}

fn header<'a>(line: &'a str, required: &[&str]) -> Result<Vec<&'a str>, Box<dyn Error>> {
    let columns: Vec<&str> = line.split(',').map(str::trim).take(MAX_COLUMNS + 1).collect();
    if columns.len() > MAX_COLUMNS {
        return Err(format!("the header has more than {MAX_COLUMNS} columns").into());
    }
    if let Some(missing) = AMOUNT_COLUMNS.iter().chain(required).find(|column| !columns.contains(column)) {
        return Err(format!("the header lacks the column {missing}").into());
    }
    let is_bad = |(at, column): &(usize, &&str)| {
        columns[..*at].contains(column) || matches!(column.strip_prefix("res:"), Some("" | CPU | MEMORY))
    };
    match columns.iter().enumerate().find(is_bad) {
        Some((_, column)) => {
            Err(format!("the column `{column:.40}` of the header needs a unique name").into())
        }
        None => Ok(columns),
    }
}

fn row<'a>(line: &'a str, columns: &[&'a str]) -> Result<(&'a str, Resources, Fields<'a>), Box<dyn Error>> {
    let found = line.split(',').count();
    if found != columns.len() {
        return Err(format!("it has {found} columns, the header {}", columns.len()).into());
    }
    let mut name = "";
    let mut amounts = Resources::default();
    let mut others = Fields::new();
    for (column, text) in columns.iter().copied().zip(line.split(',').map(str::trim)) {
        let number = || {
            let number = text.parse::<u64>().ok().filter(|number| *number <= MAX_AMOUNT);
            number
                .ok_or_else(|| invalid_field(column, text, &format!("a whole number from 0 to {MAX_AMOUNT}")))
        };
        match (column, column.strip_prefix("res:")) {
            ("name", _) => name = text,
            ("cpu_milli", _) => amounts.set(CPU, number()?),
            ("memory_mib", _) => amounts.set(MEMORY, number()? << 20),
            (_, Some(_)) if text.is_empty() => {}
            (_, Some(resource)) => amounts.set(resource, number()?),
            (_, None) => _ = others.insert(column, text),
        }
    }
    Ok((name, amounts, others))
}
