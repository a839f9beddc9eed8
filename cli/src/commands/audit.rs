//! `covey audit`.

use std::{collections::BTreeSet, ops::ControlFlow};

use placement::ids::NodeId;
use wire::{
    Call, Reply,
    audit::{AuditEntry, AuditFilter, MAX_ENTRIES},
};

use crate::{
    args::access::Audit,
    document,
    failure::Failure,
    output::{self, Output},
    session::{ReplyReader, Session},
};

pub(super) async fn audit(args: Audit, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let Audit { user, since, until, tail, follow } = args;
    let filter = AuditFilter {
        user,
        since_ms: since.map(|time| time.0),
        until_ms: until.map(|time| time.0),
        limit: tail,
    };
    if follow {
        return session.follow(&mut Follower { filter, printed: BTreeSet::new(), out }).await;
    }
    out.print(&session.ask(Call::Audit { filter, follow }).await?, |list| output::audit(list, tail))
}

struct Follower<'o> {
    filter: AuditFilter,
    /// The time, node and `seq` of the newest entries: after a reconnect they are sent again.
    printed: BTreeSet<(String, NodeId, u64)>,
    out: &'o mut Output,
}

impl ReplyReader for Follower<'_> {
    fn call(&self) -> Call {
        Call::Audit { filter: self.filter.clone(), follow: true }
    }

    fn read(&mut self, part: Reply) -> Result<ControlFlow<()>, Failure> {
        let Reply::Item(document) = part else { return Ok(ControlFlow::Continue(())) };
        let entry: AuditEntry = document::parse(&document)?;
        if self.printed.insert((entry.time.clone(), entry.node_id, entry.seq)) {
            match self.out.is_json() {
                true => self.out.print_json(&document)?,
                false => self.out.print_text(&output::audit_line(&entry))?,
            }
        }
        if self.printed.len() > 4 * MAX_ENTRIES as usize {
            self.printed.pop_first();
        }
        Ok(ControlFlow::Continue(()))
    }
}
