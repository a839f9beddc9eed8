//! `covey events`.

use std::{collections::BTreeMap, ops::ControlFlow, time::UNIX_EPOCH};

use wire::{Call, EventRecord, JobName, Reply, documents::List};

use crate::{
    args, document,
    failure::Failure,
    output::{Output, event_line},
    session::{ReplyReader, Session},
};

pub(super) async fn events(args: args::Events, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let since_ms = args.since.map(|since| since.0);
    let node = args.node.into_iter().find(|node| !node.contains(':'));
    let job = args.job.or(args.of);
    if args.follow {
        return session.follow(&mut Follower { job, node, since_ms, seen: BTreeMap::new(), out }).await;
    }
    let call = Call::Events { job, node, since_ms, follow: false };
    let list = session.ask(call).await?;
    out.print(&list, |list: &List<EventRecord>| {
        let lines: Vec<_> = list.items.iter().map(event_line).collect();
        if lines.is_empty() { "no events".to_owned() } else { lines.join("\n") }
    })
}

struct Follower<'o> {
    job: Option<JobName>,
    node: Option<String>,
    since_ms: Option<u64>,
    /// The last sequence number of each node, to skip events that are sent again after a reconnect.
    seen: BTreeMap<String, u64>,
    out: &'o mut Output,
}

impl ReplyReader for Follower<'_> {
    fn call(&self) -> Call {
        let (job, node) = (self.job.clone(), self.node.clone());
        Call::Events { job, node, since_ms: self.since_ms, follow: true }
    }

    fn read(&mut self, part: Reply) -> Result<ControlFlow<()>, Failure> {
        let Reply::Item(document) = part else { return Ok(ControlFlow::Continue(())) };
        let event: EventRecord = document::parse(&document)?;
        if self.is_new(&event) {
            match self.out.is_json() {
                true => self.out.print_json(&document)?,
                false => self.out.print_text(&event_line(&event))?,
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

impl Follower<'_> {
    /// Records the event's time and number. Returns false for an event that was printed before.
    fn is_new(&mut self, event: &EventRecord) -> bool {
        if let Ok(time) = humantime::parse_rfc3339_weak(&event.time) {
            let ms = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
            self.since_ms = self.since_ms.max(u64::try_from(ms).ok());
        }
        match self.seen.insert(event.node.clone(), event.seq) {
            Some(last) if last >= event.seq => {
                self.seen.insert(event.node.clone(), last);
                false
            }
            _ => true,
        }
    }
}
