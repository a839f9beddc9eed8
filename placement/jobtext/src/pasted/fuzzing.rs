//! The fuzz target `pasted`.

use super::{Known, Pasted, outline, read, to_text};

/// For the fuzzer. Reads the input as a Compose file or as job files, in the steps of the page's editor.
pub fn fuzz(input: &[u8]) {
    let pasted = Pasted { text: String::from_utf8_lossy(input).into_owned(), stack: Some("shop".to_owned()) };
    let known = Known::default();
    match outline(&pasted, &known.facts).and_then(|_| read(&pasted, known)) {
        Ok(jobs) => drop(to_text(jobs.documents)),
        Err(errors) => assert!(!errors.is_empty()),
    }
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
