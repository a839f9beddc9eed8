//! `covey endpoints`.

use std::ops::ControlFlow;

use wire::Call;

use crate::{
    args, document,
    failure::Failure,
    output::{self, Output},
    session::Session,
};

pub(super) async fn endpoints(
    args: args::Endpoints,
    session: &Session,
    out: &mut Output,
) -> Result<(), Failure> {
    let call = Call::Endpoints { job: args.job, follow: args.follow };
    if !args.follow {
        return out.print(&session.ask(call).await?, output::endpoints);
    }
    // Each item is a job's whole list. After a reconnect all lists are sent again, which changes nothing for a reader.
    let print = |service| {
        match out.is_json() {
            true => out.print_json(&service)?,
            false => out.print_text(&output::service(&document::parse(&service)?))?,
        }
        Ok(ControlFlow::Continue(()))
    };
    session.each_item(call, print).await
}
