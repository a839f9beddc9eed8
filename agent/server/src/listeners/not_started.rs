//! Serves the local socket of an agent that cannot start (see `agent::daemon::wait`).

use std::time::Duration;

use agent_core::explain::documents;
use api::{
    Request, calls,
    documents::{
        Coverage,
        doctor::{Doctor, Finding},
    },
};
use gossip::frame::{self, FrameError};
use host::clock;
use model::{
    error::{ErrorCode, Refusal},
    problem::{Problem, ProblemKind, Severity},
};
use tokio::{
    io::AsyncReadExt as _,
    net::{UnixListener, UnixStream},
    time::{sleep, timeout},
};

use super::{
    http,
    strangers::{MAX_REFUSED_BYTES, REFUSED_REQUEST_TIMEOUT, not_root},
};
use crate::request::connection::{Out, finish};

const EFFECT: &str = "its containers keep running, but it starts none, and other nodes consider it gone";
const HINT: &str = "correct that, and start the agent again (systemctl restart covey); see docs/recovery.md";
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Accepts connections; does not return.
pub async fn serve(listener: UnixListener, why: String) {
    let why = format!("the agent on this machine cannot start: {why}");
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(tokio::spawn(answer(stream, why.clone()))),
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
}

async fn answer(stream: UnixStream, why: String) -> Result<(), FrameError> {
    let uid = stream.peer_cred().map_err(FrameError::Broken)?.uid();
    let refusal =
        if uid == 0 { Refusal::new(ErrorCode::NotStarted, &why, Some(HINT)) } else { not_root(uid) };
    if timeout(REFUSED_REQUEST_TIMEOUT, http::is_http(&stream)).await == Ok(true) {
        return http::refuse(stream, refusal).await.map_err(FrameError::Broken);
    }
    let (mut read, write) = stream.into_split();
    let mut out = Out::new(write);
    let limit = if uid == 0 { u64::MAX } else { MAX_REFUSED_BYTES };
    let request =
        timeout(REFUSED_REQUEST_TIMEOUT, frame::read::<Request>(&mut (&mut read).take(limit))).await;
    let result = match request {
        Ok(Ok(Some(request))) if uid == 0 && request.call.is::<calls::Diagnose>() => {
            out.item(doctor(why)).await
        }
        _ => Err(refusal.into()),
    };
    finish(&mut out, result).await
}

fn doctor(cause: String) -> Doctor {
    let problem = Problem::new(Severity::Broken, ProblemKind::NotStarted, cause);
    let finding = Finding::from(Problem { effect: EFFECT.into(), hint: HINT.into(), ..problem });
    let coverage = Coverage { stale: true, ..Coverage::default() };
    Doctor { list: documents::list(clock::now().wall_ms, coverage, vec![finding]), ..Doctor::default() }
}
