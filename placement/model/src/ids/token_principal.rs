//! The principal of an API token, written `NAME@OWNER#ID`. No user can have such a name (PROTOCOL api-token).

use super::Principal;

/// The parts of an API token's principal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenPrincipal<'a> {
    pub name: &'a str,
    pub owner: &'a str,
    /// A prefix of the token's hash, which tells the token from an earlier one of the same name.
    pub id: &'a str,
}

impl From<TokenPrincipal<'_>> for Principal {
    fn from(token: TokenPrincipal<'_>) -> Principal {
        Principal(format!("{}@{}#{}", token.name, token.owner, token.id))
    }
}

impl Principal {
    /// Parses an API token's principal. Returns `None` for a user or a task.
    pub fn api_token(&self) -> Option<TokenPrincipal<'_>> {
        let (name, rest) = self.0.split_once('@')?;
        let (owner, id) = rest.split_once('#')?;
        Some(TokenPrincipal { name, owner, id })
    }

    /// Whether the principal is an API token.
    pub fn is_api_token(&self) -> bool {
        self.api_token().is_some()
    }
}
