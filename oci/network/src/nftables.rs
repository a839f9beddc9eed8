//! The node's nftables table, which covey programs directly over netlink.

pub(crate) mod elements;
pub(crate) mod expressions;
pub(crate) mod firewalls;
pub(crate) mod monitor;
pub(crate) mod rules;
mod sets;
pub(crate) mod table;
