//! `covey usage`.

use wire::{Call, series::UsageSinceCall};

use crate::{
    args::usage::Usage,
    failure::Failure,
    output::{self, Output},
    session::Session,
};

pub(super) async fn usage(args: &Usage, session: &Session, out: &mut Output) -> Result<(), Failure> {
    if let Some(since) = &args.since {
        let call = Call::UsageSince(UsageSinceCall { by: args.by, since_ms: since.0 });
        return out.print(&session.ask(call).await?, output::past_usage);
    }
    out.print(&session.ask(Call::Usage { by: args.by }).await?, |usage| {
        output::usage(usage, args.wide.is_wide())
    })
}
