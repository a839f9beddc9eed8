//! Reads traces of the tasks' usage from CSV files.

use std::{
    error::Error,
    fs::File,
    io::{self, BufRead, BufReader},
    path::Path,
};

use indicatif::ProgressBar;
use model::{error::ErrorCode, job::Band};
use test_vms::simulate::overcommit::{Trace, TraceRow};

use super::failure::Failure;

/// The required columns, in the order in which `row` uses them.
const COLUMNS: [&str; 8] =
    ["time_s", "node", "task", "band", "cpu_limit_milli", "cpu_milli", "memory_limit_mib", "memory_mib"];
/// The maximum line length in bytes. A longer line means that the file is not a trace.
const MAX_LINE_LENGTH: u64 = 64 << 10;
/// The largest accepted amount. Larger ones lose accuracy in single precision.
const MAX_AMOUNT: f64 = 1e15;
const HINT: &str = "`covey-lab simulate overcommit --help` describes the CSV file of a trace";
const TRUNCATED: &str = "the file ends in the middle of this line: it may be incomplete";

/// Reads a trace, and shows the progress in `bar`.
pub(crate) fn read(path: &Path, bar: &ProgressBar) -> Result<Trace, Failure> {
    let name = path.display();
    let hint = Some(HINT);
    let unreadable = |source| Failure::new(ErrorCode::Io, format!("cannot read {name}: {source}"), hint);
    let invalid = |message| Failure::new(ErrorCode::Invalid, message, hint);
    let file = File::open(path).map_err(unreadable)?;
    bar.set_length(file.metadata().map_err(unreadable)?.len());
    let trace = parse(BufReader::with_capacity(1 << 18, file), bar).map_err(|why| match why {
        ParseError::Io(source) => unreadable(source),
        ParseError::Line(line, why) => invalid(format!("{name}:{line}: {why}")),
    })?;
    bar.finish_and_clear();
    if trace.rows() == 0 { Err(invalid(format!("{name} has no samples"))) } else { Ok(trace) }
}

/// An I/O error, or an invalid line with its number.
#[derive(Debug)]
enum ParseError {
    Io(io::Error),
    Line(u64, String),
}

fn parse(mut from: impl BufRead, bar: &ProgressBar) -> Result<Trace, ParseError> {
    let mut trace = Trace::default();
    let mut places: Option<([usize; COLUMNS.len()], usize)> = None;
    let mut bytes = Vec::new();
    for number in 1.. {
        bytes.clear();
        // Reads one byte more than allowed, to detect longer lines.
        let read = io::Read::take(&mut from, MAX_LINE_LENGTH + 1)
            .read_until(b'\n', &mut bytes)
            .map_err(ParseError::Io)?;
        if read == 0 {
            break;
        }
        bar.inc(read as u64);
        let at = |why| ParseError::Line(number, why);
        if read as u64 > MAX_LINE_LENGTH {
            return Err(at(format!("the line is longer than {MAX_LINE_LENGTH} bytes")));
        }
        let whole = bytes.ends_with(b"\n");
        let line = str::from_utf8(&bytes).map_err(|_| at("the line is not UTF-8 text".into()))?;
        // Some programs write a byte order mark first.
        let line = line.trim_start_matches('\u{feff}').trim_end_matches(['\n', '\r']);
        match &places {
            // Empty lines are skipped, except as the header.
            _ if line.is_empty() && number > 1 => {}
            None => places = Some(head(line).map_err(|why| at(why.to_string()))?),
            Some((places, columns)) => {
                // An error in a last line without newline probably means that the file was cut off.
                let cut_off =
                    |why: Box<dyn Error>| at(if whole { why.to_string() } else { TRUNCATED.into() });
                let row = row(line, places, *columns).map_err(cut_off)?;
                trace.push(&row).map_err(|why| at(why.to_string()))?;
            }
        }
    }
    Ok(trace)
}

/// Parses the header: the position of each required column, and the number of all columns.
fn head(line: &str) -> Result<([usize; COLUMNS.len()], usize), Box<dyn Error>> {
    let names: Vec<&str> = line.split(',').map(str::trim).collect();
    let mut places = [0; COLUMNS.len()];
    for (place, column) in places.iter_mut().zip(COLUMNS) {
        let mut found = names.iter().enumerate().filter(|(_, name)| **name == column).map(|(at, _)| at);
        *place = found.next().ok_or_else(|| {
            format!("the header lacks the column {column}; a trace needs the columns {}", COLUMNS.join(","))
        })?;
        if found.next().is_some() {
            return Err(format!("the header has the column {column} twice").into());
        }
    }
    Ok((places, names.len()))
}

fn row<'a>(
    line: &'a str,
    places: &[usize; COLUMNS.len()],
    columns: usize,
) -> Result<TraceRow<'a>, Box<dyn Error>> {
    let mut fields = [""; COLUMNS.len()];
    let mut found = 0;
    for (at, text) in line.split(',').enumerate() {
        for (field, place) in fields.iter_mut().zip(places) {
            if *place == at {
                *field = text.trim();
            }
        }
        found += 1;
    }
    if found != columns {
        return Err(format!("this line has {found} columns, the header {columns}").into());
    }
    let name = |at: usize| match fields[at] {
        "" => Err(format!("{} is empty", COLUMNS[at])),
        name => Ok(name),
    };
    let number = |at: usize| match fields[at].parse::<f64>() {
        Ok(number) if (0.0..=MAX_AMOUNT).contains(&number) => Ok(number),
        _ => Err(format!("{} is {:?}: must be a number, 0 or more", COLUMNS[at], fields[at])),
    };
    if fields[3].parse::<Band>().is_err() {
        return Err(format!("band is {:?}: must be free, batch, production or monitoring", fields[3]).into());
    }
    let bytes = |mib: f64| mib * 1048576.0;
    Ok(TraceRow {
        time_ms: (number(0)? * 1000.0).round() as u64,
        node: name(1)?,
        task: name(2)?,
        limit: [number(4)?, bytes(number(6)?)],
        usage: [number(5)?, bytes(number(7)?)],
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const HEAD: &str = "time_s,node,task,band,cpu_limit_milli,cpu_milli,memory_limit_mib,memory_mib\n";

    fn wrong(rows: &str) -> String {
        wrong_file(&format!("{HEAD}{rows}"))
    }

    fn wrong_file(text: &str) -> String {
        match parse(text.as_bytes(), &ProgressBar::hidden()) {
            Err(ParseError::Line(line, why)) => format!("{line}: {why}"),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn errors_have_the_line_number() {
        let good = "0,n1,web/0,production,1000,10,64,5\n";
        let cases = [
            (
                wrong("0,n1,web/0,production,1000,-3,64,5\n"),
                "2: cpu_milli is \"-3\": must be a number, 0 or more",
            ),
            (
                wrong("0,n1,web/0,production,1000,NaN,64,5\n"),
                "2: cpu_milli is \"NaN\": must be a number, 0 or more",
            ),
            (
                wrong("0,n1,web/0,production,1000,1,inf,5\n"),
                "2: memory_limit_mib is \"inf\": must be a number, 0 or more",
            ),
            (
                wrong("0,n1,web/0,best,1000,1,64,5\n"),
                "2: band is \"best\": must be free, batch, production or monitoring",
            ),
            (wrong("0,n1,,batch,1000,1,64,5\n"), "2: task is empty"),
            (wrong(&format!("{good}1,n1,web/0,batch\n{good}")), "3: this line has 4 columns, the header 8"),
            (
                wrong(&format!("{good}300,n1,web/0,prod")),
                "3: the file ends in the middle of this line: it may be incomplete",
            ),
            (wrong(&format!("{good}{good}")), "3: task web/0 of node n1 has a second row for time 0 s"),
            (
                wrong(&format!("60{good}{good}")),
                "3: time 0 s is before the last row's 600 s: a trace is sorted by time",
            ),
            (
                wrong_file("time_s,node,task,band,cpu_milli\n"),
                "1: the header lacks the column cpu_limit_milli; a trace needs the columns time_s,node,task,band,\
                 cpu_limit_milli,cpu_milli,memory_limit_mib,memory_mib",
            ),
        ];
        for (found, wanted) in cases {
            assert_eq!(found, wanted);
        }
    }

    #[test]
    fn columns_may_have_any_order_and_lines_any_ending() {
        let text = "\u{feff}rack,memory_mib,time_s,node,task,band,cpu_limit_milli,cpu_milli,memory_limit_mib\r\n\
                    r1,5.5,0,n1,web/0,free,1000,10,64\r\nr1,6,300.5,n1,web/0,free,1000,10,64";
        let trace = parse(text.as_bytes(), &ProgressBar::hidden()).unwrap();
        assert_eq!((trace.rows(), trace.nodes(), trace.moments()), (2, 1, 2));
    }
}
