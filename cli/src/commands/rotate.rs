//! `covey cell rotate`.

use wire::{Call, ChangeCall, documents::rotation::Rotation, rotation::RotateCall};

use super::wait::Display;
use crate::{
    args::cell::Rotate,
    document,
    failure::Failure,
    output::{self, Output, printable},
    session::Session,
};

pub(super) async fn rotate(args: Rotate, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let call = match args {
        Rotate { status: true, .. } => Call::Rotation { wait_for: None },
        Rotate { finish: true, .. } => Call::Change(ChangeCall::Rotate(RotateCall::Finish)),
        _ => Call::Change(ChangeCall::Rotate(RotateCall::Start { grace_ms: args.grace.millis() })),
    };
    let begun = session.ask(call).await?;
    let id = document::read::<Rotation>(&begun)?.id;
    if args.status || args.no_wait || id == 0 {
        return out.print(&begun, output::rotation);
    }
    let (mut display, mut shown) = (Display::new(), String::new());
    let ended = session.ask_with_progress(Call::Rotation { wait_for: Some(id) }, |what, done, total| {
        let line = format!("{done} of {total} {}", printable(what));
        if line != shown {
            shown.clone_from(&line);
            display.show(line);
        }
    });
    let hint = "`covey cell rotate --status` shows it".to_owned();
    let ended = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => Err(Failure::Interrupted { goes_on: "the rotation continues".into(), hint }),
        ended = ended => ended,
    };
    display.clear();
    out.print(&ended?, output::rotation)
}
