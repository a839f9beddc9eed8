//! Any text is a valid job file, or has an error with a position.
#![no_main]

// Includes the source of the module, so that the whole client need not be built for it.
#[allow(dead_code, unused_imports)]
#[path = "../../../../cli/client/src"]
mod command_line {
    pub mod jobfile;
}
use command_line::jobfile;

libfuzzer_sys::fuzz_target!(|text: &str| {
    match jobfile::parse("fuzz", text, &[]) {
        Ok(job) => assert!(!job.job.name.is_empty() && job.document.is_object()),
        Err(why) => {
            let excerpt = why.excerpt().expect("a place");
            assert!(excerpt.line >= 1 && excerpt.column >= 1 && !excerpt.to_string().is_empty());
            assert!(!why.to_string().is_empty());
        }
    }
});
