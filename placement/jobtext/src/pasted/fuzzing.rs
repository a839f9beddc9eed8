//! The fuzz target `pasted`.

use std::collections::BTreeMap;

use api::documents::sources::Variables;
use compose::Facts;

use super::{outline, read, to_text};
use crate::{source::Recorded, stack};

/// For the fuzzer. Reads the input as job files and as a Compose file, in the steps that a text from the page takes.
pub fn fuzz(input: &[u8]) {
    let text = String::from_utf8_lossy(input).into_owned();
    match outline(&text).and_then(|_| read(&text, BTreeMap::new())) {
        Ok(jobs) => drop(to_text(jobs.documents)),
        Err(errors) => assert!(!errors.is_empty()),
    }
    let mut variables = Variables::new();
    let files = [("compose.yaml".to_owned(), text)].into();
    let source = Recorded::pasted("shop", files, &mut variables);
    drop(source.missing_variables(&variables));
    let converted = source.convert(&variables, &Facts::default());
    let errors = converted.map_or_else(|errors| errors, |it| stack::invalid_jobs(&it, |_| true));
    drop(stack::diagnostics(errors));
}

#[cfg(test)]
mod tests {
    use super::fuzz;

    #[test]
    fn the_fuzz_corpus_is_read_without_a_panic() -> std::io::Result<()> {
        for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../fuzz/corpus/pasted"))? {
            fuzz(&std::fs::read(entry?.path())?);
        }
        Ok(())
    }
}
