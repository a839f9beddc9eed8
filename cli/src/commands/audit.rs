//! `covey audit`.

use std::{collections::BTreeSet, ops::ControlFlow};

use wire::{
    Call,
    audit::{AuditEntry, AuditFilter, MAX_ENTRIES},
};

use crate::{
    args::access::Audit,
    document,
    failure::Failure,
    output::{self, Output},
    session::Session,
};

pub(super) async fn audit(args: Audit, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let Audit { user, since, until, tail, follow } = args;
    let filter = AuditFilter {
        user,
        since_ms: since.map(|time| time.0),
        until_ms: until.map(|time| time.0),
        limit: tail,
    };
    let call = Call::Audit { filter, follow };
    if !follow {
        return out.print(&session.ask(call).await?, |list| output::audit(list, tail));
    }
    // The time, node and `seq` of the newest entries: after a reconnect they are sent again.
    let mut printed = BTreeSet::new();
    let print = |document| {
        let entry: AuditEntry = document::parse(&document)?;
        if printed.insert((entry.time.clone(), entry.node_id, entry.seq)) {
            out.print_either(&document, &output::audit_line(&entry))?;
        }
        if printed.len() > 4 * MAX_ENTRIES as usize {
            printed.pop_first();
        }
        Ok(ControlFlow::Continue(()))
    };
    session.each_item(call, print).await
}
