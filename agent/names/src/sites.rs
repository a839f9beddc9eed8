//! Decides when the name of a site, which is a domain that the cell's proxy serves, resolves to that proxy.
//!
//! covey does not verify who owns a name. A claim must therefore never take a name away from the tasks of
//! another owner, not even while the host's resolver is down.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use serde::{Deserialize, Serialize};

/// Domains in which nobody can register a name.
const PRIVATE_DOMAINS: [&str; 3] = ["internal", "test", "home.arpa"];

/// The domains that the cell's proxy serves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sites {
    /// The proxy's service address.
    pub proxy: Ipv4Addr,
    /// The owner whose names apply to all tasks.
    pub admin: String,
    /// The owner of each lowercase name.
    pub owners: BTreeMap<String, String>,
    /// The names that somebody else, such as a token, may have claimed for the admin. They do not apply to all tasks.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub delegated: BTreeSet<String>,
}

/// When a name resolves to the proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Precedence {
    Always,
    /// If the host's resolver does not know the name, fails or times out.
    IfUnknown,
    /// Only if the host's resolver responds that the name does not exist.
    IfNonexistent,
}

impl Sites {
    /// Returns `None` if the name never resolves to the proxy for the tasks of the owner `client`.
    pub(crate) fn precedence(&self, name: &str, client: &str, host_search: &str) -> Option<Precedence> {
        let owner = self.owners.get(name)?;
        if owner == client || (*owner == self.admin && !self.delegated.contains(name)) {
            // Many resolvers return 127.0.0.1 for these names, which is the task itself.
            let is_localhost = name.ends_with(".localhost");
            return Some(if is_localhost { Precedence::Always } else { Precedence::IfUnknown });
        }
        // Resolvers append search domains, so a query for `github.com.corp.internal` may mean `github.com`.
        let (_, parent) = name.split_once('.')?;
        let is_searched =
            host_search.split_whitespace().any(|it| it.trim_end_matches('.').eq_ignore_ascii_case(parent));
        (PRIVATE_DOMAINS.contains(&parent) && !is_searched).then_some(Precedence::IfNonexistent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_a_token_claims_for_the_admin_does_not_redirect_other_owners() {
        let name = "api.payments.example";
        let mut sites = Sites {
            proxy: Ipv4Addr::new(240, 9, 0, 99),
            admin: "root".into(),
            owners: BTreeMap::from([(name.to_string(), "root".to_string())]),
            delegated: BTreeSet::new(),
        };
        assert_eq!(sites.precedence(name, "ann", ""), Some(Precedence::IfUnknown));
        sites.delegated.insert(name.to_string());
        assert_eq!(sites.precedence(name, "ann", ""), None);
    }
}
