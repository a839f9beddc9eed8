//! Encrypted values (PROTOCOL sealed-secrets).

use model::ids::CellId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A value that only the holders of the cell's authority can read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Sealed {
    /// The fingerprint of the authority to which the value is sealed.
    pub authority: CellId,
    /// The ciphertext: an age file in Base64.
    pub text: String,
}
