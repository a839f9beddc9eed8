//! `covey wait`.

use crate::{args::jobs::wait::Wait, failure::Failure, session::Session};

pub(crate) async fn wait(_args: Wait, _session: &Session) -> Result<(), Failure> {
    Err(Failure::Arguments("`covey wait` is not available yet".into()))
}
