//! The deepest cause of an error.

use std::{error::Error, iter::successors};

/// The text of the last error in the chain of sources. For an HTTP request, the others only name the layers of the library.
pub fn root_cause(error: &dyn Error) -> String {
    successors(Some(error), |&why| why.source()).last().unwrap_or(error).to_string()
}
