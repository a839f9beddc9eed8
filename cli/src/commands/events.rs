//! `covey events`.

use std::{collections::BTreeMap, ops::ControlFlow, time::UNIX_EPOCH};

use wire::{Call, EventRecord, EventsCall, Reply};

use crate::{
    args, document,
    failure::Failure,
    output::{self, Output, event_line},
    session::{ReplyReader, Session},
};

pub(super) async fn events(args: args::Events, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let call = EventsCall {
        index: args.of.as_ref().and_then(|target| target.index),
        job: args.job.or(args.of.map(|target| target.job)),
        node: args.node.into_iter().find(|node| !node.contains(':')),
        about: args.about,
        kind: args.kind,
        since_ms: args.since.map(|since| since.0),
        until_ms: args.until.map(|until| until.0),
        last: args.last,
        follow: args.follow,
    };
    if call.follow {
        return session.follow(&mut Follower { call, seen: BTreeMap::new(), out }).await;
    }
    out.print(&session.ask(Call::Events(call)).await?, output::events)
}

struct Follower<'o> {
    call: EventsCall,
    /// The last sequence number of each node, to skip events that are sent again after a reconnect.
    seen: BTreeMap<String, u64>,
    out: &'o mut Output,
}

impl ReplyReader for Follower<'_> {
    fn call(&self) -> Call {
        Call::Events(self.call.clone())
    }

    fn read(&mut self, part: Reply) -> Result<ControlFlow<()>, Failure> {
        let Reply::Item(document) = part else { return Ok(ControlFlow::Continue(())) };
        let event: EventRecord = document::parse(&document)?;
        if self.is_new(&event) {
            self.out.print_either(&document, &event_line(&event))?;
        }
        Ok(ControlFlow::Continue(()))
    }
}

impl Follower<'_> {
    /// Records the event's time and number. Returns false for an event that was printed before.
    fn is_new(&mut self, event: &EventRecord) -> bool {
        if let Ok(time) = humantime::parse_rfc3339_weak(&event.time) {
            let ms = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
            self.call.since_ms = self.call.since_ms.max(u64::try_from(ms).ok());
            self.call.last = None;
        }
        let is_new = self.seen.get(&event.node).is_none_or(|last| *last < event.seq);
        if is_new {
            self.seen.insert(event.node.clone(), event.seq);
        }
        is_new
    }
}
