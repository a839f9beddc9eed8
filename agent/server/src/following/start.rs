//! Starts and ends the following of a stack, as the cell itself. The caller must have checked the rights.
//!
//! SIGNATURES for `previews` (bodies follow). All propose as the cell (no principal), and work on any full node:
//!
//! pub(super) async fn start_following(cx: &Context<'_>, stack: &StackKey, following: Following) -> Result<(), Refusal>
//!     For a preview: `Following { source, rights, secret: parent.secret.clone(), host_key: parent.host_key.clone(), ..Following::default() }`.
//!     `rights` are the identity's entries without `stack:NAME`. One entry records it and submits the follower. Idempotent.
//! pub(super) async fn propose_as_cell(cx: &Context<'_>, command: Command) -> Result<(), Refusal>
//!
//! `CopyStep::End` of a preview also removes its `Following` and its follower (I do that in the ledger's `end_copy`).
//! `CopyStep::Begin` of a preview comes first, then `start_following`. `following.rs` has `mod previews;`.
