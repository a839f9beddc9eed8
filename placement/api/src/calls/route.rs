//! Which node handles a call, and how it responds. The route decides which handler trait the agent must implement.

use std::marker::PhantomData;

/// Implemented by the marker types of this module.
pub trait Route {
    /// This route as a value.
    const KIND: Kind;
}

/// A route as a value. The marker types of the same names describe the variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Read,
    Change,
    Direct,
    Stream,
    Upload,
    Attach,
}

/// The placer responds from its view of the cell. Without a placer, the receiving node merges the reports of all nodes and
/// marks the response as stale.
pub struct Read;

impl Route for Read {
    const KIND: Kind = Kind::Read;
}

/// The placer checks the rights, commits an entry to the ledger, and then responds.
pub struct Change;

impl Route for Change {
    const KIND: Kind = Kind::Change;
}

/// The receiving node responds, and queries other nodes if it needs their data. Progress reports may come first.
pub struct Direct;

impl Route for Direct {
    const KIND: Kind = Kind::Direct;
}

/// The receiving node sends the response or any number of `Item`s, and may go on working after it has responded.
pub struct Stream<Item>(PhantomData<Item>);

impl<Item> Route for Stream<Item> {
    const KIND: Kind = Kind::Stream;
}

/// The receiving node sends an empty item, reads a file from the client, and then responds.
pub struct Upload;

impl Route for Upload {
    const KIND: Kind = Kind::Upload;
}

/// The task's node responds. After that, both sides exchange the parts of `gossip::parts`.
pub struct Attach;

impl Route for Attach {
    const KIND: Kind = Kind::Attach;
}
