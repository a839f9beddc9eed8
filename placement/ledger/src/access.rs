//! Who may change the ledger, and by how much: users, tokens, rights and quota.

pub(crate) mod allowed;
pub(crate) mod api_tokens;
pub(crate) mod bounds;
pub(crate) mod ceilings;
pub(crate) mod default_band;
pub(crate) mod entering;
pub mod grants;
pub(crate) mod identity;
pub(crate) mod measured;
pub(crate) mod owner_ids;
pub(crate) mod principals;
pub(crate) mod quota;
pub(crate) mod removal;
pub(crate) mod rights;
mod stack_limit;
pub(crate) mod teams;
mod volume_rights;
pub(crate) mod volume_sizes;
