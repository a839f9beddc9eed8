//! `covey whatif`.

use std::path::PathBuf;

use placement::error::ErrorCode;
use serde_json::Value;
use wire::{ReadCall, WhatIfCall};

use crate::{
    args::whatif::{FileOptions, Nodes, WhatIf},
    configuration,
    failure::Failure,
    jobfile::DocumentOverride,
    names::parse_job,
    output,
    session::Session,
    snapshot_file,
};

pub(super) async fn whatif(
    change: Option<WhatIf>,
    snapshot: Option<PathBuf>,
    session: &Session,
) -> Result<(), Failure> {
    let is_more = matches!(change, Some(WhatIf::More { .. }));
    let call = match change {
        Some(change) => Some(call(change, session).await?),
        None => None,
    };
    let answer = match (snapshot, call) {
        (Some(path), call) => agent::whatif_on_snapshot(snapshot_file::read(&path)?, call)?,
        (None, Some(call)) => session.ask(ReadCall::WhatIf(call)).await?,
        (None, None) => {
            return Err(Failure::Arguments("name a change: crash, drain, add, run or more".into()));
        }
    };
    if is_more {
        session.out.print(&answer, output::more)
    } else {
        session.out.print(&answer, output::whatif)
    }
}

async fn call(change: WhatIf, session: &Session) -> Result<WhatIfCall, Failure> {
    Ok(match change {
        WhatIf::Crash(Nodes { nodes }) => WhatIfCall::Crash { nodes },
        WhatIf::Drain(Nodes { nodes }) => WhatIfCall::Drain { nodes },
        WhatIf::Add { count, like, capacity, label } => {
            let capacity = capacity.map(|capacity| capacity.0).unwrap_or_default();
            let labels = label.into_iter().map(|label| (label.0, label.1)).collect();
            WhatIfCall::Add { count, like, capacity, labels }
        }
        WhatIf::Run { files, count, options: FileOptions { mut set, owner } } => {
            set.extend(count.map(DocumentOverride::count));
            WhatIfCall::Run { documents: documents(&files, &set, session).await?, owner }
        }
        WhatIf::More { source, options } => more(source, options, session).await?,
    })
}

async fn more(
    source: String,
    FileOptions { set, owner }: FileOptions,
    session: &Session,
) -> Result<WhatIfCall, Failure> {
    let (message, hint) = match parse_job(&source) {
        Ok(job) if set.is_empty() && owner.is_none() => return Ok(WhatIfCall::More { job }),
        Ok(_) => ("--set and --owner need a file, and this is the name of a job", "write a file as ./NAME"),
        Err(_) => match <[Value; 1]>::try_from(documents(&[source], &set, session).await?) {
            Ok([document]) => return Ok(WhatIfCall::MoreOf { document, owner }),
            Err(_) => ("the file must describe exactly one job", "`covey render FILE` prints its jobs"),
        },
    };
    Err(Failure::new(ErrorCode::Invalid, message, Some(hint)))
}

async fn documents(
    files: &[String],
    sets: &[DocumentOverride],
    session: &Session,
) -> Result<Vec<Value>, Failure> {
    let jobs = configuration::read(files, sets, session).await?;
    Ok(jobs.into_iter().map(|job| job.file.document).collect())
}
